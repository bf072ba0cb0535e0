/**
 * `protect` for the Vercel AI SDK, from which it imports nothing.
 *
 * Wrapping the tools is not enough. The SDK shows a tool's error to the model and goes on, swallows the errors of its
 * callbacks, and runs none of them if a stream breaks or is not read. So the whole generation is one task.
 */

import type { Contracts } from './contracts.ts'
import { TaskError } from './errors.ts'
import { type Ended, OpenTask, type TaskOptions } from './task.ts'

export interface ProtectOptions extends TaskOptions {
  contracts: Contracts
  /** The tools whose call ends a run on purpose, as with `hasToolCall`. Any other stop before an answer fails. */
  finalTools?: string[]
}

// The parts of the SDK's types that are used here.
type Execute = (input: unknown, context: { toolCallId: string; abortSignal?: AbortSignal }) => unknown
type Message = { role: string; content: unknown }
type Part = { type: string; toolCallId?: string; toolName?: string; [field: string]: unknown }
type Step = { content: Part[]; finishReason: unknown }
type Generated = { steps: Step[] }
type Streamed = { consumeStream(options: { onError: unknown }): PromiseLike<void> }
interface Settings {
  tools?: Record<string, { execute?: Execute }>
  prompt?: string | Message[] | undefined
  messages?: Message[]
  abortSignal?: AbortSignal
  prepareStep?: (options: { steps: Step[] }) => unknown
  experimental_transform?: unknown
}

const warnedOf = new Set<string>()

/** Return the idempotency key of a protected tool's call, from the second argument of its `execute`. */
export function keyOf(options: { toolCallId: string }): string {
  if (!('idempotencyKey' in options)) throw new Error('This tool was called outside `protect`, so it has no key.')
  return String(options.idempotencyKey)
}

/**
 * Return `generateText` or `streamText` with each call as a task. Options in the second argument apply to that task.
 *
 * A task that fails makes `generateText` throw `TaskError`. A stream gets an `error` part before its `finish` part, and
 * its `ended`, `text` and `output` reject.
 */
export function protect<Given, Result>(
  generate: (settings: Given) => Result,
  { contracts, finalTools = [], ...common }: ProtectOptions,
): (settings: Given, options?: TaskOptions) => Promise<Awaited<Result> & { ended: Promise<Ended> }> {
  return async (given, own) => {
    const settings = given as Settings
    const options = { ...common, ...own }
    const { prompt, tools = {} } = settings
    const messages = settings.messages ?? (typeof prompt === 'string' ? [{ role: 'user', content: prompt }] : prompt)
    checkMessages(messages ?? [], options)
    const names = Object.keys(tools).filter((name) => tools[name]?.execute)
    for (const name of options.unclassified ? [] : names.filter((name) => !contracts[name] && !warnedOf.has(name))) {
      warnedOf.add(name)
      console.warn(`amends: the tool ${name} has no contract, so a rollback leaves its calls to an operator.`)
    }
    const signal = AbortSignal.any([settings.abortSignal, options.signal].filter((each) => each !== undefined))
    const task = await OpenTask.start(contracts, names, { ...options, signal })
    const judge = new StreamJudge(task, finalTools)
    try {
      const experimental_transform = [judge.transform, settings.experimental_transform ?? []].flat()
      const started = generate({ ...prepare(task, settings, messages ?? [], names), experimental_transform } as Given)
      const result = await started
      if (result === started) judge.follow(result as Streamed)
      else await conclude(task, (result as Generated).steps.at(-1), finalTools)
      return Object.assign(result as Awaited<Result> & object, { ended: task.ended })
    } catch (error) {
      return task.fail(error)
    }
  }
}

/** Refuse messages that would repeat an approved call, or that the SDK would reject and so end a paused task. */
function checkMessages(messages: Message[], { resume }: TaskOptions): void {
  if (messages.at(-1)?.role === 'tool' && !resume) {
    throw new TaskError('invalid', 'These messages continue a paused task. Pass its `state` as `resume`.')
  }
  const parts = messages.flatMap(({ content }): Part[] => (Array.isArray(content) ? content : []))
  const decided = parts.filter((part) => part.type === 'tool-approval-response').map((part) => part.approvalId)
  const answers = parts.filter((part) => part.type === 'tool-result' || decided.includes(part.approvalId))
  const isOpen = (call: Part) => !call.providerExecuted && !answers.some((part) => part.toolCallId === call.toolCallId)
  const open = parts.find((part) => part.type === 'tool-call' && isOpen(part))
  if (!open) return
  const message = `The call of ${open.toolName} has no result. Add its result or a denial to the messages.`
  throw new TaskError('invalid', resume ? `${message} Its task stays paused.` : message)
}

/** Return the settings with every local tool recorded, and with the note about the thread's last task. */
function prepare(task: OpenTask, settings: Settings, messages: Message[], names: string[]): Settings {
  // An approved call runs before the first step, and belongs to the response that asked for it.
  let turn = messages.filter((message) => message.role === 'assistant').length
  const tools = { ...settings.tools }
  for (const name of names) {
    const tool = tools[name] as { execute: Execute }
    const execute: Execute = async (input, context) => {
      const position = { id: context.toolCallId, turn: String(turn) }
      const run = ({ key }: { key: string }) =>
        last(tool.execute(input, Object.assign({ idempotencyKey: key }, context)))
      const { value, note } = await task.make(name, input, run, position)
      return note && !('toModelOutput' in tool) ? { note, result: value } : value
    }
    tools[name] = { ...tool, execute }
  }
  const prepareStep = async (options: { steps: Step[] }) => {
    for (const { invalid, toolName = '' } of options.steps.at(-1)?.content ?? []) {
      if (invalid && names.includes(toolName)) await task.noteInvalid(toolName, String(turn))
    }
    turn++
    return settings.prepareStep?.(options)
  }
  const prepared = { ...settings, tools, prepareStep, abortSignal: task.signal }
  if (!task.note) return prepared
  return { ...prepared, prompt: undefined, messages: messages.toSpliced(-1, 0, { role: 'user', content: task.note }) }
}

/** Return a tool's result, which is its last value if it streams preliminary ones. */
async function last(output: unknown): Promise<unknown> {
  if (!(Symbol.asyncIterator in Object(output))) return output
  let result: unknown
  for await (result of output as AsyncIterable<unknown>);
  return result
}

/** End a task by its last step. A step limit, an approval and a browser's tool all have the reason `tool-calls`. */
function conclude(task: OpenTask, step: Step | undefined, finalTools: string[]): Promise<Ended> {
  if (step?.finishReason !== 'stop' && step?.finishReason !== 'tool-calls') {
    return task.fail(new Error(`The model stopped with the reason "${step?.finishReason}".`))
  }
  const calls = step.content.filter((part) => part.type === 'tool-call' && !part.providerExecuted)
  const isAnswer = (part: Part) =>
    /^tool-(result|error|output-denied)$/.test(part.type) ||
    (part.type === 'tool-approval-response' && part.approved === false)
  const answered = step.content.filter(isAnswer).map((part) => part.toolCallId ?? (part.toolCall as Part).toolCallId)
  const failed = step.content.filter((part) => part.type === 'tool-error').map((part) => part.toolCallId)
  const isFinal = (call: Part) =>
    finalTools.includes(call.toolName ?? '') && !call.invalid && !failed.includes(call.toolCallId)
  if (calls.some((call) => !answered.includes(call.toolCallId) && !isFinal(call))) {
    task.pause('a tool call waits for the user')
  } else if (calls.length && !calls.some(isFinal)) {
    return task.fail(new Error('The loop stopped before a final answer. Raise `stopWhen`, or set `finalTools`.'))
  }
  return task.finish()
}

/** Ends a task by the parts of its stream. `generateText` ignores the transform. */
class StreamJudge {
  readonly #task: OpenTask
  readonly #finalTools: string[]
  #content: Part[] = []
  #hasReported = false

  constructor(task: OpenTask, finalTools: string[]) {
    this.#task = task
    this.#finalTools = finalTools
  }

  /** Hold the `finish` part until the task has ended, and put its failure before that part. */
  readonly transform = () =>
    new TransformStream<Part, Part>({
      transform: async (part, stream) => {
        if (part.type === 'start-step') this.#content = []
        if (part.type.startsWith('tool-') && !part.type.startsWith('tool-input-')) this.#content.push(part)
        if (part.type === 'error') this.#fail(part.error)
        if (part.type === 'finish') {
          const step = { content: this.#content, finishReason: part.finishReason }
          await this.#report(conclude(this.#task, step, this.#finalTools), stream)
        }
        stream.enqueue(part)
      },
      flush: (stream) => this.#report(this.#fail(new Error('The stream ended without a final answer.')), stream),
    })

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
