/** A service that the tests judge by, its contracts, and a model that follows a script. */

import { simulateReadableStream, tool } from 'ai'
import { MockLanguageModelV4 } from 'ai/test'
import { z } from 'zod'
import { type Contracts, keyOf, Refused } from '../src/index.ts'

export const shop = {
  /** The item of each order that stands, by its id. */
  orders: new Map<string, string>(),
  log: [] as string[],
  keys: new Map<string, string>(),
  reset() {
    this.orders.clear()
    this.log.length = 0
  },
  items: () => [...shop.orders.values()],
  order(item: string, key = '') {
    if (item === 'sold out') throw new Refused('There is none left.')
    const id = crypto.randomUUID()
    shop.orders.set(id, item)
    shop.keys.set(key, id)
    shop.log.push(`order ${item}`)
    return { id }
  },
  cancel(id: string) {
    shop.log.push(`cancel ${shop.orders.get(id)}`)
    shop.orders.delete(id)
  },
}

const undo = { arguments: { id: 'output.id' }, run: ({ id }: { id: string }) => shop.cancel(id) }

export const contracts = {
  order: {
    effect: 'compensable',
    settles_in: '5s',
    undo,
    probe: (_, { key }) =>
      shop.keys.has(key) ? { present: true, output: { id: shop.keys.get(key) } } : { present: false },
    verify: ({ id }) => !shop.orders.has(id),
  },
  orderBlindly: { effect: 'compensable', undo },
  mail: { effect: 'irreversible' },
  search: { effect: 'none' },
} satisfies Contracts

const inputSchema = z.object({ item: z.string() })

export const orderTool = (execute: (item: string, key: string) => Promise<{ id: string }> | { id: string }) =>
  tool({ inputSchema, execute: ({ item }, options) => execute(item, keyOf(options)) })

export const tools = { order: orderTool(shop.order), search: tool({ inputSchema, execute: () => 'In stock.' }) }

type Call = { tool?: string; item: unknown; id?: string }
type Turn = Call[] | string | Error | { text: string; reason: 'length' | 'other' }

const usage = {
  inputTokens: { total: 1, noCache: 1, cacheRead: 0, cacheWrite: 0 },
  outputTokens: { total: 1, text: 1, reasoning: 0 },
}

/** Return a model that gives these responses in order: calls, a final text, or an error to throw. */
export function scripted(...turns: Turn[]) {
  const next = () => {
    const turn = turns.shift() ?? new Error('The script has ended.')
    if (turn instanceof Error) throw turn
    const calls = (Array.isArray(turn) ? turn : []).map(({ tool = 'order', item, id = crypto.randomUUID() }) => ({
      type: 'tool-call' as const,
      toolCallId: id,
      toolName: tool,
      input: JSON.stringify({ item }),
    }))
    const { text, reason } = Array.isArray(turn)
      ? { text: '', reason: 'tool-calls' as const }
      : typeof turn === 'string'
        ? { text: turn, reason: 'stop' as const }
        : turn
    return { calls, text, finishReason: { unified: reason, raw: reason } }
  }
  return new MockLanguageModelV4({
    doGenerate: async () => {
      const { calls, text, finishReason } = next()
      return { content: text ? [{ type: 'text', text }] : calls, finishReason, usage, warnings: [] }
    },
    doStream: async () => {
      const { calls, text, finishReason } = next()
      const words = [
        { type: 'text-start', id: 't' },
        { type: 'text-delta', id: 't', delta: text },
        { type: 'text-end', id: 't' },
      ] as const
      const chunks = [...(text ? words : calls), { type: 'finish', finishReason, usage } as const]
      return { stream: simulateReadableStream({ chunks }) }
    },
  })
}
