// The TypeScript side: `node client.mts AT_ONCE CALLS`. For each line of input, it runs that many tasks and prints `done`.

import { createInterface } from 'node:readline'
import { type Contracts, runTask } from '../../clients/typescript/src/index.ts'

const [atOnce, calls] = process.argv.slice(2).map(Number)
const data = 'x'.repeat(1000)
const contracts = {
  step: { effect: 'compensable', undo: { arguments: { id: 'output.id' }, lane: 'bench', run: () => {} } },
} satisfies Contracts

for await (const line of createInterface({ input: process.stdin })) {
  let left = Number(line)
  const work = async () => {
    while (left-- > 0) {
      await runTask({ contracts }, async (task) => {
        for (let number = 0; number < calls; number++) {
          const position = { id: String(number), turn: String(number) }
          await task.call('step', { number }, async () => ({ id: `r-${number}`, data }), position)
        }
      })
    }
  }
  await Promise.all(Array.from({ length: atOnce }, work))
  console.log('done')
}
