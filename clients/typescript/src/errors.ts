// A bundler may load this module twice, and `instanceof` would then fail.
const REFUSED = Symbol.for('amends.Refused')
const OBJECTION = Symbol.for('amends.Objection')

/** Throw this from a tool or an undo that has certainly done nothing. Any other error leaves the outcome unknown. */
export class Refused extends Error {
  override name = 'Refused'
}
Object.assign(Refused.prototype, { [REFUSED]: true })

/** Throw this to reject a turn, which is then undone even with `chat: 'keep'`. */
export class Objection extends Error {
  override name = 'Objection'
}
Object.assign(Objection.prototype, { [OBJECTION]: true })

/** A task was not started, or has not succeeded, whatever its model said. */
export class TaskError extends Error {
  override name = 'TaskError'
  /** The task's outcome, such as `rolled_back`, or why it was not started, such as `already_running`. */
  readonly code: string
  /** Whether nothing remains, and the same request may succeed later. */
  readonly retrySafe: boolean = false
  /** Whether the rollback has finished and has left nothing for an operator. */
  readonly isUndone: boolean = false
  /** What to tell the user. Unlike `message`, it quotes no error. */
  readonly notice: string = 'This request did not finish.'
  /** The notice as data. */
  declare readonly noticeItems?: { kind: string; tool: string; label: string }[]
  declare readonly workflowId?: string
  /** The text that names the task in `previous` or `resume`. */
  declare readonly state?: string

  constructor(code: string, message: string, details: Partial<TaskError> = {}) {
    super(message)
    this.code = code
    Object.assign(this, details)
  }
}

export const isObjection = (error: unknown): boolean => error instanceof Error && OBJECTION in error

export const isRefusal = (error: unknown): boolean =>
  error instanceof Error && (REFUSED in error || error.name === 'Refused')

const NO_ANSWER = /^(ECONN|ENOTFOUND|EAI_AGAIN|ETIMEDOUT|EPIPE|E\w+UNREACH|UND_ERR_(SOCKET|\w+_TIMEOUT))|TimeoutError$/

/** Whether an error, or its cause, says that a service is unreachable, slow or overloaded. */
export function isUnavailable(error: unknown, causesMax = 8): boolean {
  const { status, statusCode, response, code, name, cause } = Object(error)
  const answer = [status, statusCode, response?.status].find(Number.isInteger)
  if (answer) return answer >= 500 || [408, 425, 429].includes(answer)
  if ([code, name].some((each) => NO_ANSWER.test(String(each)))) return true
  return causesMax > 0 && cause !== undefined && isUnavailable(cause, causesMax - 1)
}

export const describe = (error: unknown): string =>
  (error instanceof Error ? `${error.name}: ${error.message}` : String(error)).slice(0, 2000)

const warnings = new Set<string>()

export function warnOnce(text: string): void {
  if (!warnings.has(text)) console.warn(`amends: ${text}`)
  warnings.add(text)
}
