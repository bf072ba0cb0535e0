import { type Contracts, type Duration, declare } from './contracts.ts'
import { describe, isRefusal, Refused, TaskError } from './errors.ts'
import { toJson } from './json.ts'
import { GatewayError, type Instruction, Link, type Opened, type Verdict } from './link.ts'
import { findGateway, type Gateway } from './settings.ts'

/** What describes a task. The options from `agent_name` on are those of `protect` in Python. */
export interface TaskOptions {
  /** The id of the conversation. */
  thread?: string | undefined
  /** The id of the message or request that the task answers. A second delivery is refused before any effect. */
  message?: string | undefined
  /** The `state` of the thread's last task. */
  previous?: string | undefined
  /** The `state` of a paused task, to continue it. */
  resume?: string | undefined
  /** Stops the task, which is then rolled back. */
  signal?: AbortSignal | undefined
  /** Default: `AMENDS_GATEWAY__URL` and `AMENDS_GATEWAY__TOKEN`, or else the nearest `amends up`. */
  gateway?: Gateway
  /** The compensator's connection to your undo route. Default: `app`. */
  connection?: string
  agent_name?: string
  /** The task fails unless each of these tools has succeeded. */
  requires?: string[]
  /** The tools whose failure does not fail the task. */
  optional?: string[]
  /** What to do with a tool that has no contract. By default it is recorded, and a rollback asks an operator. */
  unclassified?: 'record' | 'block' | 'allow'
  /** With `refuse`, a task does not start while another of its thread is running. */
  overlap?: 'allow' | 'refuse'
  retries?: number | Record<string, number>
  retry_delay?: Duration
  /** How long the process may be silent before its task is rolled back. Default: `30s`. */
  lease?: Duration
  deadline?: Duration
  pause?: Duration
  resolve_within?: Duration
  report_within?: Duration
  confirm_within?: Duration
  tenant?: string
  release?: string
  requested_by?: string
  traceparent?: string
}

/** What a tool gets when it runs. */
export interface Step {
  /** The idempotency key to send to the service. It is empty for a tool without effects. */
  key: string
  /** Aborts when the task must stop. */
  signal: AbortSignal
}

/** How a task has ended, if it has not failed. */
export interface Ended {
  outcome: 'succeeded' | 'paused'
  workflowId: string
  /** The text that names the task in `previous` or `resume`. */
  state: string
}

/** A running task. */
export interface Task<Tool extends string = string> {
  readonly workflowId: string
  /** What was undone in the thread's last task, for the model. It is empty if nothing was. */
  readonly note: string
  /** Aborts when the task is being rolled back, or the gateway has not answered for a lease. */
  readonly signal: AbortSignal
  /**
   * Record a call, run `execute` and report what it did. A repeat of an earlier call returns the recorded JSON instead.
   * Give the calls of one model response the same `turn`, so that they do not count as retries of each other.
   */
  call<T>(tool: Tool, input: object, execute: (step: Step) => T, position?: Position): Promise<Awaited<T>>
  /** Keep the task open when its function returns, so that any process can `resume` it. */
  pause(reason?: string): void
}

interface Position {
  id?: string
  turn?: string
}

interface Outcome {
  ticket: string | undefined
  status: 'returned' | 'refused' | 'threw' | 'not_started'
  output?: unknown
  message?: string
}

/** Run `body` as a task. Throws `TaskError` unless amends confirms that the task has succeeded or is paused. */
export async function runTask<C extends Contracts, T>(
  { contracts, ...options }: TaskOptions & { contracts: C },
  body: (task: Task<keyof C & string>) => T,
): Promise<Ended & { value: Awaited<T> }> {
  const task = await OpenTask.start(contracts, Object.keys(contracts), options)
  let value: Awaited<T>
  try {
    value = await body(task)
  } catch (error) {
    return task.fail(error)
  }
  return { ...(await task.finish()), value }
}

export class OpenTask implements Task {
  readonly workflowId: string
  readonly note: string
  readonly signal: AbortSignal
  readonly #link: Link
  readonly #opened: Opened
  readonly #stopper = new AbortController()
  readonly #timer: ReturnType<typeof setInterval>
  readonly #running = new Set<Promise<unknown>>()
  readonly #uses = new Map<string, number>()
  #pauseReason: string | undefined
  readonly #ending = Promise.withResolvers<Ended>()
  /** Resolves or rejects as `finish` does. */
  readonly ended = this.#ending.promise
  #isEnding = false
  #hasSentEnd = false

  static async start(contracts: Contracts, names: string[], given: TaskOptions): Promise<OpenTask> {
    const { thread, message, previous, resume, signal, gateway, connection, ...options } = given
    signal?.throwIfAborted()
    const found = names.map((name) => [name, Object.hasOwn(contracts, name) ? contracts[name] : undefined] as const)
    const tools = Object.fromEntries(found.map(([name, each]) => [name, each ? declare(name, each) : null]))
    const needsUndoRoute = !connection && found.some(([, contract]) => contract?.undo ?? contract?.probe)
    const link = new Link(gateway ?? findGateway(needsUndoRoute), { tools, connection, options })
    return new OpenTask(link, await link.open({ thread, message, previous, resume }), signal)
  }

  private constructor(link: Link, opened: Opened, signal: AbortSignal | undefined) {
    this.#link = link
    this.#opened = opened
    this.workflowId = opened.workflow_id
    this.note = opened.note
    this.signal = signal ? AbortSignal.any([signal, this.#stopper.signal]) : this.#stopper.signal
    this.#timer = setInterval(() => this.#beat(), opened.lease_ms / 3)
    this.#timer.unref?.()
  }

  call<T>(tool: string, input: object, execute: (step: Step) => T, position: Position = {}): Promise<Awaited<T>> {
    return this.make(tool, input, execute, position).then(({ value }) => value as Awaited<T>)
  }

  /** Like `call`, but also return the sentence that explains a recorded result to the model. */
  make(tool: string, input: unknown, execute: (step: Step) => unknown, position: Position) {
    const made = this.#make(tool, input, execute, position)
    const forget = () => this.#running.delete(made)
    this.#running.add(made)
    made.then(forget, forget)
    return made
  }

  /** Report a call whose arguments were rejected before its tool could run. */
  async noteInvalid(tool: string, turn: string): Promise<void> {
    await this.#link.ask('call', { tool, turn, id: 'invalid', invalid: true })
  }

  pause(reason = ''): void {
    this.#pauseReason = reason
  }

  /** End the task, and wait for the processor's decision. Only the first call of this or `fail` counts. */
  finish(): Promise<Ended> {
    if (!this.#isEnding) {
      this.#isEnding = true
      this.ended.catch(() => {}) // a caller that reads only a stream gets the error there
      this.#ending.resolve(this.#end())
    }
    return this.ended
  }

  async fail(cause: unknown): Promise<never> {
    if (!this.#isEnding) this.#stopper.abort(cause ?? new Error('The task has failed.'))
    await this.finish()
    throw cause
  }

  async #make(tool: string, input: unknown, execute: (step: Step) => unknown, { id, turn }: Position) {
    this.signal.throwIfAborted()
    if (this.#isEnding)
      throw new TaskError('ended', `${tool} was not run, because its task has ended. Await each call.`)
    if (this.#opened.unrecorded.includes(tool)) return { value: await execute({ key: '', signal: this.signal }) }
    const use = (this.#uses.get(`${turn}/${id}`) ?? 0) + 1 // some providers repeat an id within a response
    this.#uses.set(`${turn}/${id}`, use)
    const ownId = !id ? crypto.randomUUID() : use === 1 ? id : `${id}~${use}`
    const call = { tool, turn, id: ownId, input: this.#copy(input) }
    let outcome: Outcome | undefined
    let result: unknown
    for (;;) {
      const reply = await this.#ask(call, outcome)
      if (reply.do === 'return' && 'output' in reply) return { value: reply.output, note: reply.message }
      if (reply.do === 'return') return { value: result }
      if (reply.do === 'throw') throw reply.message ? new Error(reply.message, { cause: result }) : result
      const { ticket, key = '', start_within_ms = 0 } = reply
      outcome = { ticket, status: 'not_started' }
      result = new Refused(`${tool} was not started, because its task was stopped or its permit came too late.`)
      if (!this.signal.aborted && reply.sinceSent() >= start_within_ms) continue
      try {
        if (this.signal.aborted) throw result
        result = await execute({ key, signal: this.signal })
        outcome = { ticket, status: 'returned', output: JSON.parse(toJson(result)) }
      } catch (error) {
        result = error
        outcome = { ticket, status: isRefusal(error) ? 'refused' : 'threw', message: describe(error) }
      }
    }
  }

  /** Return a copy of an input, which its tool may change. */
  #copy(input: unknown): unknown {
    try {
      return JSON.parse(toJson(input, true))
    } catch (error) {
      this.#stopper.abort(error)
      throw error
    }
  }

  /** Return the next instruction for a call. If there is none, the task must stop, even if its loop catches errors. */
  async #ask(call: object, outcome: Outcome | undefined) {
    try {
      const reply = await this.#link.ask<Instruction>('call', { ...call, outcome })
      if (reply.do !== 'stop') return reply
      throw new TaskError(reply.error ?? 'stopped', reply.message ?? '', { retrySafe: reply.retry_safe ?? false })
    } catch (error) {
      this.#stopper.abort(error)
      throw error
    }
  }

  async #beat(): Promise<void> {
    if (this.#link.sinceHeard() >= this.#opened.lease_ms) {
      this.#stopper.abort(new TaskError('stopped', 'The gateway has not heard from this task for a lease.'))
    }
    try {
      const { stop } = await this.#link.post<{ stop: boolean }>('heartbeat', {})
      if (stop) this.#stopper.abort(new TaskError('stopped', 'The task is being rolled back, or was stopped.'))
    } catch (error) {
      if ((error as GatewayError).code !== 'run_gone' || this.#hasSentEnd) return
      await this.#link.reopen().catch((refusal) => this.#stopper.abort(refusal))
    }
  }

  async #end(): Promise<Ended> {
    if (this.#running.size) await this.#awaitCalls()
    const { aborted: wasStopped, reason: cause } = this.signal
    const code = cause instanceof TaskError && cause.code
    const [how, reason] = wasStopped
      ? [code === 'approval_pending' ? 'paused' : 'failed', describe(cause)]
      : [this.#pauseReason === undefined ? 'finished' : 'paused', this.#pauseReason]
    this.#hasSentEnd = true
    const { outcome, message, state, is_undone } = await this.#link.ask<Verdict>('end', { how, reason }).catch(
      (error): Verdict =>
        (error instanceof GatewayError && error.ended) || {
          outcome: 'unconfirmed',
          message: `The task's outcome is not known, so look it up in the console. ${error.message}`,
          is_undone: false,
          state: this.#opened.state,
        },
    )
    this.#link.isClosed = true
    clearInterval(this.#timer)
    const workflowId = this.workflowId
    if (!wasStopped && (outcome === 'succeeded' || outcome === 'paused')) return { outcome, workflowId, state }
    this.#stopper.abort()
    const retrySafe = is_undone && cause?.retrySafe
    const details = { workflowId, state, isUndone: is_undone, cause }
    // A task that was stopped as a duplicate must not look like a failure that is worth another try.
    if (code === 'earlier_task_open') throw new TaskError(code, cause.message, { ...details, retrySafe })
    throw new TaskError(outcome, message || (reason ?? outcome), details)
  }

  /** Wait for the running tools, so that their outcomes are known. A task that has failed waits only for a lease. */
  async #awaitCalls(): Promise<void> {
    for (let isOver = false; !isOver && this.#running.size; ) {
      let timer: ReturnType<typeof setTimeout> | undefined
      const lease = new Promise((resolve) => (timer = setTimeout(resolve, this.#opened.lease_ms)))
      await Promise.race([Promise.allSettled(this.#running), lease])
      clearTimeout(timer)
      isOver = this.signal.aborted
    }
  }
}
