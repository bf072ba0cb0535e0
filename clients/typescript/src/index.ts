/** The client of the amends gateway. It holds no rule of amends: it asks, runs the tool and reports. */

export { keyOf, type ProtectOptions, protect } from './ai-sdk.ts'
export type { Contract, Contracts, Duration, Probed, Undo } from './contracts.ts'
export { Refused, TaskError } from './errors.ts'
export type { Gateway } from './settings.ts'
export { type Ended, runTask, type Step, type Task, type TaskOptions } from './task.ts'
export { serveUndos, undoHandler } from './undos.ts'
