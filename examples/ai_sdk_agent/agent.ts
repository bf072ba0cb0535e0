import { generateText, isStepCount, tool } from 'ai'
import { keyOf, protect } from 'amends'
import { z } from 'zod'
import { contracts } from './contracts.ts'
import * as hotel from './hotel.ts'
import { bookingFor } from './model.ts'

const book = tool({
  description: 'Book a room.',
  inputSchema: z.object({ guest: z.string() }),
  execute: ({ guest }, options) => {
    const booking = hotel.book(guest, keyOf(options))
    console.log(`Booked a room for ${guest}.`)
    if (guest === 'Grace' && process.argv[2] === 'kill') process.kill(process.pid, 'SIGKILL')
    return booking
  },
})

const generate = protect(generateText, { contracts, requires: ['book'], lease: '5s' })

const result = await generate({
  model: bookingFor('Ada', 'Grace'),
  tools: { book },
  prompt: 'Book rooms for Ada and Grace.',
  stopWhen: isStepCount(10),
})
console.log(result.text)
