/**
 * `protect` for the Vercel AI SDK, from which it imports nothing.
 *
 * Wrapping the tools is not enough. The SDK shows a tool's error to the model and goes on, swallows the errors of its
 * callbacks, and runs none of them if a stream breaks or is not read. So the whole generation is one task.
 */

import type { Contracts } from '../contracts.ts'
import { TaskError, warnOnce } from '../errors.ts'
import { type Ended, OpenTask, type TaskOptions } from '../task.ts'
import { Judge } from './judge.ts'
import { checkMessages, insertNotes, listResults } from './messages.ts'
import { recordTool } from './tools.ts'
import type { Agent, Message, Settings, Step, Streamed, Tool } from './types.ts'

export interface ProtectOptions extends TaskOptions {
  contracts: Contracts
  /** The tools whose call ends a run on purpose, as with `hasToolCall`. Any other stop before an answer fails. */
  finalTools?: string[]
}

/** What a chat keeps with each answer. */
export type ChatMetadata = Pick<Ended, 'state' | 'notice'>

/** What `protect` adds to the SDK's result. */
export interface Tracked {
  ended: Promise<Ended>
  /** Pass this to `toUIMessageStream`. The state is also sent at the start, because a stream may never finish. */
  messageMetadata(options: { part: { type: string } }): ChatMetadata | undefined
}

type Protected<Given, Result> = (settings: Given, options?: TaskOptions) => Promise<Awaited<Result> & Tracked>
type Method = 'generate' | 'stream'
type Generate = (settings: Settings) => unknown

/** Return a `ToolLoopAgent` whose `generate` and `stream` are protected like `generateText` and `streamText`. */
export function protect<A extends Agent>(
  agent: A,
  options: ProtectOptions,
): Omit<A, Method> & { [Name in Method]: Protected<Parameters<A[Name]>[0], ReturnType<A[Name]>> }
/**
 * Return `generateText` or `streamText` with each call as a task. Options in the second argument apply to that task.
 *
 * A task that fails makes `generateText` throw `TaskError`. A stream gets an `error` part before its `finish` part, and
 * its `ended`, `text` and `output` reject.
 */
export function protect<Given, Result>(
  generate: (settings: Given) => Result,
  options: ProtectOptions,
): Protected<Given, Result>
export function protect(target: Agent | Generate, common: ProtectOptions): unknown {
  if (typeof target === 'function') {
    return (settings: Settings, own?: TaskOptions) => run(target, settings, { ...common, ...own })
  }
  if (!Object.hasOwn(Object.getPrototypeOf(target), 'prepareCall')) {
    throw new TaskError(
      'invalid',
      '`protect` takes `generateText`, `streamText` or a `ToolLoopAgent`, but no subclass.',
    )
  }
  // An agent may choose its tools for each call, so they are known only after its `prepareCall`.
  const wrap = (method: Method) => async (given: Settings, own?: TaskOptions) => {
    const generate: Generate = (settings) => {
      const agent = Object.create(target, { prepareCall: { value: () => settings } })
      return agent[method]({ ...given, ...pickControls(settings) })
    }
    const prepared = await Object(target).prepareCall(given)
    return run(generate, { ...prepared, ...pickControls(given) }, { ...common, ...own })
  }
  return Object.assign(Object.create(target), { generate: wrap('generate'), stream: wrap('stream') })
}

/** Return the settings that an agent takes from its caller, whatever its `prepareCall` returns. */
const pickControls = ({ abortSignal, experimental_transform }: Settings) => ({ abortSignal, experimental_transform })

async function run(generate: Generate, settings: Settings, { contracts, finalTools, ...options }: ProtectOptions) {
  if (!settings.model && !settings.tools) {
    throw new TaskError('invalid', 'This call has no `model` or `tools`. Give `protect` the agent, not its method.')
  }
  const { prompt = [], tools = {} } = settings
  const messages = settings.messages ?? (typeof prompt === 'string' ? [{ role: 'user', content: prompt }] : prompt)
  checkMessages(messages, options)
  const names = Object.keys(tools).filter((name) => tools[name]?.execute)
  for (const name of options.unclassified ? [] : names.filter((name) => !contracts[name])) {
    warnOnce(`the tool ${name} has no contract, so a rollback leaves its calls to an operator.`)
  }
  const signal = AbortSignal.any([settings.abortSignal, options.signal].filter((each) => each !== undefined))
  const task = await OpenTask.start(contracts, names, { results: listResults(messages), ...options, signal })
  const turn = messages.filter((message) => message.role === 'assistant').length
  const judge = new Judge(task, settings, { finalTools, chat: options.chat }, turn)
  try {
    const prepared = prepare(task, judge, settings, messages, names)
    const result = (await task.supervise(generate(prepared), signal)) as Streamed | { steps: Step[] }
    if ('consumeStream' in result) judge.follow(result)
    else await judge.conclude(result.steps.at(-1))
    const messageMetadata: Tracked['messageMetadata'] = ({ part }) =>
      part.type === 'start' || part.type === 'finish' ? task.latest : undefined
    return Object.assign(result, { ended: task.ended, messageMetadata })
  } catch (error) {
    return task.fail(error)
  }
}

/** Return the settings with every local tool recorded, and with the notes about the thread's earlier tasks. */
function prepare(task: OpenTask, judge: Judge, settings: Settings, messages: Message[], names: string[]): Settings {
  const tools = { ...settings.tools }
  for (const name of names) tools[name] = recordTool(task, name, tools[name] as Tool, () => String(judge.turn))
  const prepareStep = async (options: { steps: Step[] }) => {
    await judge.endStep(options.steps.at(-1))
    return settings.prepareStep?.(options)
  }
  // An `output` is parsed from the text that the caller's transforms leave. `generateText` ignores them all.
  const own = [settings.experimental_transform ?? []].flat()
  const experimental_transform = settings.output ? [...own, judge.transform] : [judge.transform, ...own]
  const prepared = { ...settings, tools, prepareStep, experimental_transform, abortSignal: task.signal }
  const noted = insertNotes(messages, task.note)
  return noted.length === messages.length ? prepared : { ...prepared, prompt: undefined, messages: noted }
}
