import { TaskError, warnOnce } from './errors.ts'

/** A number with a unit, such as `30s`, `5m` or `24h`. */
export type Duration = string

/** Whether a call took effect. `output` must have what the undo's arguments read. */
export type Probed = { present: true; output?: unknown } | { present: false }

// biome-ignore lint/suspicious/noExplicitAny: the values come from the ledger, and each handler declares their types
type Handler<Result> = (values: any, step: { key: string }) => Result | PromiseLike<Result>

/** How to undo a call. The options are those of a contract file, under the same names. */
export interface Undo {
  /** Maps each of the handler's values to an expression over the call, such as `output.id` or `input.city`. */
  arguments: Record<string, string>
  /** The expressions among `arguments` that may find nothing, such as `input.note`. `run` then lacks their values. */
  optional_arguments?: readonly string[]
  run: Handler<unknown>
  /** Use `key` only if `run` sends its key to a service that recognises a repeat. Default: `neither`. */
  idempotency?: 'key' | 'natural' | 'neither'
  /** The longest time for which `run` can keep running. Default: `5m`. */
  settles_in?: Duration
  lease?: Duration
  /** How long the service remembers an idempotency key. Default: `24h`. */
  key_ttl?: Duration
  window?: Duration
  residue?: string
  lane?: string
  attempts?: number
  backoff?: Duration
  commutes?: boolean
  /** The tool with which the model can perform the same undo itself. */
  agent_tool?: string
}

/** What a tool does to the world, and how to take that back. */
export interface Contract {
  effect: 'none' | 'reversible' | 'compensable' | 'irreversible'
  undo?: Undo
  /** Finds out whether a call with an unknown outcome took effect. It gets the call's input and key. */
  probe?: Handler<Probed>
  /** Returns whether the undo has taken effect. It gets the undo's values and key. */
  verify?: Handler<boolean>
  /**
   * Whether `verify` also runs before the undo, which is skipped if it returns true. Use false if the undo does more
   * than `verify` can see. Default: true, unless the undo's `idempotency` is `natural`.
   */
  guards?: boolean
  /** Use `key` only if the tool sends its key to a service that recognises a repeat. Default: `neither`. */
  idempotency?: 'key' | 'natural' | 'neither'
  /** What happens to a call that equals an earlier one. Default: a model gets the `result`, and a program's runs. */
  duplicates?: 'result' | 'refuse' | 'allow'
  lease?: Duration
  /** The longest time for which the service can keep working on a request whose answer was lost. Default: `1m`. */
  settles_in?: Duration
  /** How long the service remembers an idempotency key. Default: `24h`. */
  key_ttl?: Duration
  resources?: string[]
  optional?: boolean
  approval?: boolean | Duration
  amount?: string
  /** What a customer is told that a call does, such as `a visit on {day}`. */
  label?: string
  /** With false, an irreversible call, such as an email, stays when `undo` takes the other calls back. */
  pivot?: boolean
  currency?: string
  amount_unit?: 'major' | 'minor' | number
  version?: string
}

/** The contract of each tool, by its name. */
export type Contracts = Record<string, Contract>

/** Return a contract as the gateway takes it. JSON leaves out the undo's function. */
export function declare(tool: string, { probe, verify, guards, ...entry }: Contract): object {
  for (const [name, handler] of Object.entries({ probe, verify, 'undo.run': entry.undo && (entry.undo.run ?? {}) })) {
    if (handler && typeof handler !== 'function') throw new TaskError('invalid', `${tool}.${name} must be a function.`)
  }
  if (!entry.undo && (entry.effect === 'compensable' || entry.effect === 'reversible')) {
    warnOnce(`the tool ${tool} is ${entry.effect} but has no undo, so a rollback leaves its calls to an operator.`)
  }
  return { ...entry, probe: probe && {}, verify: verify && { guards } }
}
