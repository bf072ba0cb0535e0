import { Objection, warnOnce } from '../errors.ts'
import type { Ended, OpenTask } from '../task.ts'
import { attachNote } from './messages.ts'
import type { Part, Settings, Step, Streamed } from './types.ts'

type Options = { finalTools?: string[]; chat?: boolean | 'keep' }

/** Follows the steps of a generation, and ends its task by the last one. */
export class Judge {
  /** The number of the model's response. An approved call belongs to the response that asked for it. */
  turn: number
  readonly #task: OpenTask
  readonly #settings: Settings
  readonly #options: Options
  #parts: Part[] = []
  #hasReported = false

  constructor(task: OpenTask, settings: Settings, options: Options, turn: number) {
    this.#task = task
    this.#settings = settings
    this.#options = options
    this.turn = turn
  }

  /** Report the calls of a finished step that the SDK has rejected, for their arguments or their tool's name. */
  async endStep(step: Step | undefined): Promise<void> {
    for (const { invalid, toolName = '' } of step?.content ?? []) {
      const tool = this.#settings.tools?.[toolName]
      if (invalid && (!tool || tool.execute)) await this.#task.noteInvalid(toolName, String(this.turn))
    }
    this.turn++
  }

  /** End the task, or throw why it fails. A step limit, an approval and a browser's tool all end in `tool-calls`. */
  async conclude(step: Step | undefined): Promise<Ended> {
    if (step?.finishReason !== 'stop' && step?.finishReason !== 'tool-calls') {
      const isFiltered = step?.finishReason === 'content-filter' && this.#options.chat === 'keep'
      throw new (isFiltered ? Objection : Error)(`The model stopped with the reason "${step?.finishReason}".`)
    }
    await this.endStep(step)
    const { finalTools } = this.#options
    const has = (call: Part, type: RegExp) =>
      step.content.find((part) => type.test(part.type) && Object(part.toolCall ?? part).toolCallId === call.toolCallId)
    const isAnswered = (call: Part) =>
      has(call, /^tool-(result|error|output-denied)$/) || has(call, /approval-response/)?.approved === false
    const needsApproval = (call: Part) => has(call, /approval-request/) && !has(call, /approval-response/)
    const isFinal = (call: Part) =>
      finalTools?.includes(call.toolName ?? '') && !call.invalid && !has(call, /tool-error/)
    const calls = step.content.filter((part) => part.type === 'tool-call')
    const local = calls.filter((call) => !call.providerExecuted)
    const waiting = calls.find(needsApproval) ?? local.find((call) => !isAnswered(call) && !isFinal(call))
    if (waiting && !needsApproval(waiting) && !finalTools) {
      const advice = 'If it gives the final answer, name it in `finalTools`. Otherwise set that option to [].'
      warnOnce(`the tool ${waiting.toolName} pauses its task, which is undone unless it is resumed. ${advice}`)
    }
    if (waiting) this.#task.pause('a tool call waits for the user')
    else if (local.length && !local.some(isFinal)) {
      throw new Error('The loop stopped before a final answer. Raise `stopWhen`, or set `finalTools`.')
    }
    return this.#task.finish()
  }

  /** Hold a stream's `finish` part until the task has ended, and put its failure before that part. */
  readonly transform = () =>
    new TransformStream<Part, Part>({
      transform: async (part, stream) => {
        if (part.type === 'start-step') this.#parts = []
        this.#parts.push(part)
        if (part.type === 'error') {
          const failing = this.#fail(part.error)
          if (this.#options.chat) await this.#report(failing, stream) // `useChat` reads nothing after the first error
        }
        if (part.type === 'finish') {
          const ending = this.#concludeStream(part).catch((error) => this.#fail(error))
          await this.#report(ending, stream)
        }
        stream.enqueue(attachNote(part, this.#task.undoneBefore))
      },
      flush: (stream) => this.#report(this.#fail(new Error('The stream ended without a final answer.')), stream),
    })

  /** `generateText` throws for an invalid `output`, but a stream parses it only when its caller asks. */
  async #concludeStream({ finishReason }: Part): Promise<Ended> {
    const text = this.#parts.map((part) => (part.type === 'text-delta' ? part.text : '')).join('')
    const step = this.#parts.findLast((part) => part.type === 'finish-step')
    const isAnswer = finishReason === 'stop' && !this.#parts.some((part) => part.type === 'tool-approval-request')
    if (isAnswer) await this.#settings.output?.parseCompleteOutput({ text }, { ...step })
    return this.conclude({ content: this.#parts, finishReason })
  }

  /** Read the stream, because without a reader the loop would stall while its heartbeats continue. */
  follow(result: Streamed): void {
    const { signal, ended } = this.#task
    const stop = () => void this.#fail(signal.reason)
    signal.addEventListener('abort', stop)
    ended.finally(() => signal.removeEventListener('abort', stop)).catch(() => {}) // or Node would keep the task
    result.consumeStream({ onError: (error: unknown) => void this.#fail(error) }).then(() => {
      this.#fail(new Error('The stream ended without a final answer.'))
    })
    for (const name of ['text', 'output']) {
      const get = () => ended.then(() => Reflect.get(Object.getPrototypeOf(result), name, result))
      Object.defineProperty(result, name, { get })
    }
  }

  #fail(error: unknown): Promise<Ended> {
    this.#task.fail(error).catch(() => {})
    return this.#task.ended
  }

  async #report(ending: Promise<Ended>, stream: TransformStreamDefaultController<Part>): Promise<void> {
    await ending.catch((error) => this.#hasReported || stream.enqueue({ type: 'error', error }))
    this.#hasReported = true
  }
}
