/** One run's requests to the gateway. Each can be repeated, and a gateway that has lost the run is given it again. */

import { describe, TaskError } from './errors.ts'
import { toJson } from './json.ts'
import type { Gateway } from './settings.ts'

export interface Opened {
  workflow_id: string
  state: string
  lease_ms: number
  note: string
  unrecorded: string[]
  notice?: string
  discarded_pause?: string | null
}

export interface Instruction {
  do: 'run' | 'return' | 'throw' | 'stop'
  ticket?: string
  key?: string
  start_within_ms?: number
  output?: unknown
  message?: string
  error?: string
  retry_safe?: boolean
}

export interface Verdict {
  outcome: 'succeeded' | 'paused' | 'rolled_back' | 'unconfirmed' | 'interrupted'
  notice_items?: TaskError['noticeItems']
  message: string
  is_undone: boolean
  state: string
  notice?: string
  failed?: string[]
  not_repeated?: string[]
}

interface Problem {
  error: string
  message: string
  retry_safe?: boolean
  ended?: Verdict
  notice?: string
}

/** A refusal of the gateway, or the lack of an answer. */
export class GatewayError extends TaskError {
  readonly ended: Verdict | undefined

  constructor({ error, message, retry_safe = false, ended, notice }: Problem) {
    super(error, message, { retrySafe: retry_safe, isUndone: ended?.is_undone ?? false, ...(notice && { notice }) })
    this.ended = ended
  }
}

/** The gateway answers within five seconds, if only to say that its reply is pending. */
const TIMEOUT_MS = 10_000
const REPORT_FOR_MS = 3_600_000
const TRANSIENT = ['unavailable', 'internal']
// The gateway that had the run may still answer for it, and the new one may be full for a moment.
const TRANSIENT_IN_TAKEOVER = [...TRANSIENT, 'already_running', 'too_many_runs']

/** A frozen machine may stop the monotonic clock, and the wall clock may step back, so the longer time counts. */
function stopwatch(): () => number {
  const [wall, monotonic] = [Date.now(), performance.now()]
  return () => Math.max(Date.now() - wall, performance.now() - monotonic)
}

export class Link {
  /** Returns the milliseconds since the gateway last confirmed a request. */
  sinceHeard = stopwatch()
  /** Once this is set, the task is not opened again, because that would take it from its pause. */
  isClosed = false
  readonly #unreported = new Set<object>()
  readonly #runId = crypto.randomUUID()
  readonly #gateway: Gateway
  readonly #declaration: object
  #opened: Opened | undefined
  #reopening: Promise<unknown> | undefined

  constructor(gateway: Gateway, declaration: object) {
    this.#gateway = gateway
    this.#declaration = declaration
  }

  async open(start: object): Promise<Opened> {
    this.#opened = await this.#repeat<Opened>('open', { ...this.#declaration, ...start }, TRANSIENT)
    return this.#opened
  }

  /** Send a request until it is answered, refused, or has failed for a lease. Another gateway also gets `more`. */
  async ask<Reply>(path: string, body: object, more = {}): Promise<Reply & { sinceSent: () => number }> {
    for (let takeovers = 0; ; takeovers++) {
      try {
        return await this.#repeat<Reply>(path, takeovers ? { ...body, ...more } : body, TRANSIENT)
      } catch (error) {
        if ((error as GatewayError).code !== 'run_gone' || this.isClosed || takeovers === 10) throw error
        await this.reopen()
      }
    }
  }

  /** Keep sending a call's outcome, which counts even after its task has ended. This does not keep a process alive. */
  async reportLater(call: object): Promise<void> {
    this.#unreported.add(call)
    for (const since = stopwatch(); this.#unreported.has(call) && since() < REPORT_FOR_MS;) {
      await new Promise((resolve) => setTimeout(resolve, 1000 + since() / 10).unref?.())
      await this.sendUnreported([call])
    }
  }

  async sendUnreported(calls = [...this.#unreported]): Promise<void> {
    for (const call of calls) {
      const { code } = await this.post('call', call).catch((error) => error)
      if (!TRANSIENT.includes(code)) this.#unreported.delete(call)
    }
  }

  reopen(): Promise<unknown> {
    const request = { ...this.#declaration, resume: this.#opened?.state }
    this.#reopening ??= this.#repeat('open', request, TRANSIENT_IN_TAKEOVER).finally(() => {
      this.#reopening = undefined
    })
    return this.#reopening
  }

  async #repeat<Reply>(path: string, body: object, transient: string[]) {
    let sinceFailing: (() => number) | undefined
    for (let waitMs = 50; ;) {
      try {
        return await this.post<Reply>(path, body)
      } catch (error) {
        const { code } = error as GatewayError
        if (code === 'pending' && path !== 'open') sinceFailing = undefined // an `open` is also pending in an outage
        if (code === 'pending') continue
        sinceFailing ??= stopwatch()
        if (sinceFailing() >= (this.#opened?.lease_ms ?? TIMEOUT_MS) || !transient.includes(code)) throw error
        waitMs = Math.min(waitMs * 2, 1000)
        await new Promise((resolve) => setTimeout(resolve, waitMs * (0.5 + Math.random())))
      }
    }
  }

  /** Send a request once. */
  async post<Reply>(path: string, body: object): Promise<Reply & { sinceSent: () => number }> {
    const sinceSent = stopwatch()
    const reply = await send<Reply>(this.#gateway, path, { ...body, run_id: this.#runId }, TIMEOUT_MS)
    this.sinceHeard = stopwatch()
    return { ...reply, sinceSent }
  }
}

/** Send any request to a gateway once. Throws `GatewayError`. */
export async function send<Reply>(gateway: Gateway, path: string, body: object, timeoutMs: number): Promise<Reply> {
  const { url, token } = gateway
  const request = new Request(`${url.replace(/\/+$/, '')}/v1/${path}`, {
    method: 'POST',
    headers: { 'content-type': 'application/json', ...(token && { authorization: `Bearer ${token}` }) },
    body: toJson(body),
    signal: AbortSignal.timeout(timeoutMs),
  })
  let status = 0
  let problem: Problem
  try {
    const response = await fetch(request)
    status = response.status
    const reply = await response.json()
    if (response.ok) return reply
    if (typeof reply.error !== 'string' || typeof reply.message !== 'string') throw new Error('not from a gateway')
    problem = reply
  } catch (error) {
    const why = status ? `status ${status}` : describe((error as Error).cause ?? error)
    const message = `The gateway at ${new URL(url).host} gave no usable answer (${why}).`
    problem = { error: status === 413 ? 'too_large' : 'unavailable', message, retry_safe: status !== 413 }
  }
  throw new GatewayError(problem)
}
