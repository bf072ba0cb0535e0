import type { Contracts } from 'amends'
import * as hotel from './hotel.ts'

export const contracts = {
  book: {
    effect: 'compensable',
    lease: '5s', // How soon a call counts as lost. Default: 60s.
    settles_in: '5s', // How long the hotel can still work on a lost call. Default: 1m.
    undo: { arguments: { id: 'output.id' }, run: ({ id }) => hotel.cancel(id) },
    probe: (_input, { key }) => {
      const output = hotel.find(key)
      return output ? { present: true, output } : { present: false }
    },
    verify: ({ id }) => !hotel.find(id),
  },
} satisfies Contracts
