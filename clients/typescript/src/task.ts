import { type Contracts, type Duration, declare } from './contracts.ts'
import { reportsError } from './error-results.ts'
import { describe, isObjection, isRefusal, Refused, TaskError } from './errors.ts'
import { copyOutput, isRecord, REPEAT, toJson, toSortedJson } from './json.ts'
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
  /**
   * A person reads each answer, so an answered turn is kept even if a call has failed. Show them the `notice`.
   * With `keep`, an interrupted turn keeps its finished calls too.
   */
  chat?: boolean | 'keep'
  /** With `chat: 'keep'`, the ids of the calls whose results the model will see. `protect` fills this in. */
  results?: string[]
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
  /** For how long the application may `undo` the task after its end. */
  undo_for?: Duration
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
  /** What failed, was undone or was skipped, in sentences for the user. It is empty if nothing was. */
  notice: string
  /** The notice as data, if there is one. */
  noticeItems?: TaskError['noticeItems']
  /** The tool of each failed call that no later try has replaced. */
  failed: string[]
  /** The tool of each call that was skipped, because an equal call had succeeded. */
  notRepeated: string[]
  /** The workflow id of the paused task that this task's message has ended. */
  discardedPause: string | undefined
}

/** A running task. */
export interface Task<Tool extends string = string> {
  readonly workflowId: string
  /** What was undone in the thread's last task, for the model. It is empty if nothing was. */
  readonly note: string
  /** Aborts when the task is being rolled back, or the gateway has not answered for a lease. */
  readonly signal: AbortSignal
  /**
   * Record a call, run `execute` and report what it did. Give a model's call its `id`, so that a repeat returns the
   * recorded JSON instead, and the calls of one response the same `turn`, so that they are not each other's retries.
   */
  call<T>(tool: Tool, input: object, execute: (step: Step) => T, position?: Position): Promise<Awaited<T>>
  /** Keep the task open when its function returns, so that any process can `resume` it. */
  pause(reason?: string): void
}

interface Position {
  id?: string
  turn?: string
}

type Made = { value: unknown; note?: string }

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
    value = await task.supervise(body(task), options.signal)
  } catch (error) {
    return task.fail(error)
  }
  return { ...(await task.finish()), value }
}

export class OpenTask implements Task {
  readonly workflowId: string
  readonly note: string
  /** The part of the notice that is about the thread's earlier tasks. */
  readonly undoneBefore: string
  /** The state and the notice at the start, and later those at the end. */
  latest: Pick<Ended, 'state' | 'notice'>
  readonly signal: AbortSignal
  readonly #contracts: Contracts
  readonly #isResumed: boolean
  readonly #link: Link
  readonly #opened: Opened
  readonly #stopper = new AbortController()
  readonly #timer: ReturnType<typeof setInterval>
  readonly #running = new Set<Promise<unknown>>()
  readonly #uses = new Map<string, number>()
  readonly #ids = new Set<string>()
  /** The program's own calls that are running or have succeeded. */
  readonly #ownCalls = new Set<string>()
  #pauseReason: string | undefined
  readonly #ending = Promise.withResolvers<Ended>()
  /** Resolves or rejects as `finish` does. */
  readonly ended = this.#ending.promise
  #isEnding = false
  #hasSentEnd = false

  static async start(contracts: Contracts, names: string[], given: TaskOptions): Promise<OpenTask> {
    const { thread, message, previous, resume, signal, gateway, connection, results = [], ...options } = given
    signal?.throwIfAborted()
    const found = names.map((name) => [name, Object.hasOwn(contracts, name) ? contracts[name] : undefined] as const)
    const tools = Object.fromEntries(found.map(([name, each]) => [name, each ? declare(name, each) : null]))
    const needsUndoRoute = !connection && found.some(([, contract]) => contract?.undo ?? contract?.probe)
    const link = new Link(gateway ?? findGateway(needsUndoRoute), { tools, connection, options })
    const request = { thread, message, previous, resume, ...(options.chat === 'keep' && { results }) }
    return new OpenTask(link, await link.open(request), contracts, given)
  }

  private constructor(link: Link, opened: Opened, contracts: Contracts, { signal, resume }: TaskOptions) {
    this.#contracts = contracts
    this.#isResumed = Boolean(resume)
    this.#link = link
    this.#opened = opened
    this.workflowId = opened.workflow_id
    this.undoneBefore = opened.notice ?? ''
    this.note = opened.note || (this.undoneBefore && `[Note from amends, not from the user] ${this.undoneBefore}`)
    this.latest = { state: opened.state, notice: this.undoneBefore }
    this.signal = signal ? AbortSignal.any([signal, this.#stopper.signal]) : this.#stopper.signal
    this.#timer = setInterval(() => this.#beat(), opened.lease_ms / 3)
    this.#timer.unref?.()
  }

  call<T>(tool: string, input: object, execute: (step: Step) => T, position: Position = {}): Promise<Awaited<T>> {
    return this.make(tool, input, execute, position).then(({ value }) => value as Awaited<T>)
  }

  /** Like `call`, but also return the sentence that explains a recorded result to the model. */
  make(tool: string, input: unknown, execute: (step: Step) => unknown, position: Position) {
    return this.#track(this.#make(tool, input, execute, position))
  }

  /** Wait for the task's own code. After `signal`, the task ends within a lease even if that code hangs. */
  async supervise<T>(work: T, signal: AbortSignal | undefined): Promise<Awaited<T>> {
    const tracked = this.#track(Promise.resolve(work))
    const stop = () => void this.finish()
    signal?.addEventListener('abort', stop)
    if (signal?.aborted) stop()
    await Promise.race([tracked, this.ended]).finally(() => signal?.removeEventListener('abort', stop))
    return await tracked
  }

  #track<T>(work: Promise<T>): Promise<T> {
    const forget = () => this.#running.delete(work)
    this.#running.add(work)
    work.then(forget, forget)
    return work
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

  async #make(tool: string, input: unknown, execute: (step: Step) => unknown, { id, turn }: Position): Promise<Made> {
    this.signal.throwIfAborted()
    if (this.#isEnding)
      throw new TaskError('ended', `${tool} was not run, because its task has ended. Await each call.`)
    if (this.#opened.unrecorded.includes(tool)) return { value: await execute({ key: '', signal: this.signal }) }
    const use = (this.#uses.get(`${turn}/${id}`) ?? 0) + 1 // some providers repeat an id within a response
    this.#uses.set(`${turn}/${id}`, use)
    const ownId = !id ? crypto.randomUUID() : use === 1 ? id : `${id}~${use}`
    const call = { tool, turn, id: ownId, input: this.#copy(input) }
    const isNew = !id || (!this.#isResumed && !this.#ids.has(ownId))
    this.#ids.add(ownId)
    if (id || turn || this.#contracts[tool]?.duplicates) return this.#perform(call, execute, isNew)
    // A program means each of its calls. A failure frees its number, so that the next equal call is its retry.
    const text = toSortedJson([tool, call.input])
    let number = 0
    while (this.#ownCalls.has(number + text)) number++
    this.#ownCalls.add(number + text)
    if (number) call.input[REPEAT] = number
    let made: Made | undefined
    try {
      made = await this.#perform(call, execute, isNew)
      return made
    } finally {
      if (!made || reportsError(copyOutput(made.value))) this.#ownCalls.delete(number + text)
    }
  }

  /** Follow the gateway's instructions for a call. `isNew` says that no other call of the task has had its id. */
  async #perform(call: { tool: string }, execute: (step: Step) => unknown, isNew: boolean): Promise<Made> {
    let outcome: Outcome | undefined
    let result: unknown
    for (;;) {
      const reply = await this.#ask(call, outcome, isNew && !outcome)
      if (reply.do === 'return' && 'output' in reply) return { value: reply.output, note: reply.message }
      if (reply.do === 'return') return { value: result }
      if (reply.do === 'throw') throw reply.message ? new Error(reply.message, { cause: result }) : result
      const { ticket, key = '', start_within_ms = 0 } = reply
      outcome = { ticket, status: 'not_started' }
      result = new Refused(`${call.tool} was not started, because its task was stopped or its permit came too late.`)
      if (!this.signal.aborted && reply.sinceSent() >= start_within_ms) continue
      try {
        if (this.signal.aborted) throw result
        result = await execute({ key, signal: this.signal })
        outcome = { ticket, status: 'returned', output: copyOutput(result) }
      } catch (error) {
        result = error
        outcome = { ticket, status: isRefusal(error) ? 'refused' : 'threw', message: describe(error) }
      }
    }
  }

  /** Return a copy of an input, which its tool may change. The ledger needs named arguments. */
  #copy(input: unknown): Record<string, unknown> {
    try {
      const value = JSON.parse(toJson(input, true))
      return isRecord(value) ? value : { value }
    } catch (error) {
      this.#stopper.abort(error)
      throw error
    }
  }

  /** Return the next instruction for a call. If there is none, the task must stop, even if its loop catches errors. */
  async #ask(call: object, outcome: Outcome | undefined, never_ran: boolean) {
    try {
      const reply = await this.#link.ask<Instruction>('call', { ...call, outcome }, never_ran ? { never_ran } : {})
      if (reply.do !== 'stop') return reply
      throw new TaskError(reply.error ?? 'stopped', reply.message ?? '', { retrySafe: reply.retry_safe ?? false })
    } catch (error) {
      if (outcome && error instanceof GatewayError) void this.#link.reportLater({ ...call, outcome })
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
    const failure = isObjection(cause) ? 'rejected' : 'failed'
    const [how, reason] = wasStopped
      ? [code === 'approval_pending' ? 'paused' : failure, describe(cause)]
      : [this.#pauseReason === undefined ? 'finished' : 'paused', this.#pauseReason]
    const unanswered = code === 'approval_pending' || undefined
    this.#hasSentEnd = true
    const verdict = await this.#link.ask<Verdict>('end', { how, reason, unanswered }).catch(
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
    await this.#link.sendUnreported() // the process may exit after its task
    const { outcome, message, state, is_undone, failed = [], not_repeated: notRepeated = [] } = verdict
    const workflowId = this.workflowId
    // A gateway that has taken the task over does not know what the first one had to tell.
    const told = verdict.notice ?? 'It is not known whether every step of this request was done.'
    const notice = told.includes(this.undoneBefore) ? told : `${this.undoneBefore} ${told}`.trim()
    this.latest = { state, notice }
    const data = verdict.notice_items?.length ? { noticeItems: verdict.notice_items } : {}
    if (!wasStopped && (outcome === 'succeeded' || outcome === 'paused')) {
      const discardedPause = this.#opened.discarded_pause ?? undefined
      return { outcome, workflowId, state, notice, failed, notRepeated, discardedPause, ...data }
    }
    this.#stopper.abort()
    const retrySafe = (is_undone || outcome === 'interrupted') && cause?.retrySafe
    const details = { workflowId, state, isUndone: is_undone, cause, ...(notice && { notice }), ...data }
    // A task that was stopped as a duplicate must not look like a failure that is worth another try.
    if (code === 'earlier_task_open') throw new TaskError(code, cause.message, { ...details, retrySafe })
    throw new TaskError(outcome, message || (reason ?? outcome), details)
  }

  /** Wait for the running tools, so that their outcomes are known. A task that has failed waits only for a lease. */
  async #awaitCalls(): Promise<void> {
    for (let isOver = false; !isOver && this.#running.size;) {
      let timer: ReturnType<typeof setTimeout> | undefined
      const lease = new Promise((resolve) => (timer = setTimeout(resolve, this.#opened.lease_ms)))
      await Promise.race([Promise.allSettled(this.#running), lease])
      clearTimeout(timer)
      isOver = this.signal.aborted
    }
  }
}
