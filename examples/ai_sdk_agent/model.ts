// A model that books a room for each guest and then answers, so that the example needs no API key.
import { MockLanguageModelV4 } from 'ai/test'

const usage = {
  inputTokens: { total: 0, noCache: 0, cacheRead: 0, cacheWrite: 0 },
  outputTokens: { total: 0, text: 0, reasoning: 0 },
}

export const bookingFor = (...guests: string[]) =>
  new MockLanguageModelV4({
    doGenerate: async () => {
      const guest = guests.shift()
      return {
        content: guest
          ? [{ type: 'tool-call', toolCallId: `call-${guest}`, toolName: 'book', input: JSON.stringify({ guest }) }]
          : [{ type: 'text', text: 'The rooms are booked.' }],
        finishReason: { unified: guest ? 'tool-calls' : 'stop', raw: undefined },
        usage,
        warnings: [],
      }
    },
  })
