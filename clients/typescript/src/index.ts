/** The client of the amends gateway. It holds no rule of amends: it asks, runs the tool and reports. */

export { type ChatMetadata, type ProtectOptions, protect, type Tracked } from './ai-sdk/protect.ts'
export { keyOf } from './ai-sdk/tools.ts'
export type { Contract, Contracts, Duration, Probed, Undo } from './contracts.ts'
export { Objection, Refused, TaskError } from './errors.ts'
export { type Receipt, type ReceiptOptions, receipt, type UndoOptions, undo } from './receipts.ts'
export type { Gateway } from './settings.ts'
export { type Ended, runTask, type Step, type Task, type TaskOptions } from './task.ts'
export { serveUndos, undoHandler } from './undos.ts'
