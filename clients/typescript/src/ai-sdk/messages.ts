/**
 * Checks a conversation, and tells its model what was undone.
 *
 * A browser keeps the result of an undone call for good, but the gateway reports the rollback only to the next task.
 * That task's answer therefore carries the report in its provider metadata, which returns with every later request.
 */

import { TaskError } from '../errors.ts'
import type { TaskOptions } from '../task.ts'
import type { Message, Part } from './types.ts'

const partsOf = (message?: Message): Part[] => (Array.isArray(message?.content) ? message.content : [])

/** Refuse messages that would repeat an approved call, or that the SDK would reject and so end a paused task. */
export function checkMessages(messages: Message[], { resume }: TaskOptions): void {
  if (messages.at(-1)?.role === 'tool' && !resume) {
    throw new TaskError('invalid', 'These messages continue a paused task. Pass its `state` as `resume`.')
  }
  const parts = messages.flatMap(partsOf)
  const decided = parts.filter((part) => part.type === 'tool-approval-response').map((part) => part.approvalId)
  const answers = parts.filter((part) => part.type === 'tool-result' || decided.includes(part.approvalId))
  const isOpen = (call: Part) => !call.providerExecuted && !answers.some((part) => part.toolCallId === call.toolCallId)
  const open = parts.find((part) => part.type === 'tool-call' && isOpen(part))
  if (!open) return
  const message = `The call of ${open.toolName} has no result. Add its result or a denial to the messages.`
  throw new TaskError('invalid', resume ? `${message} Its task stays paused.` : message)
}

/** Return a part of a stream with a note for later turns. The last metadata of a text replaces any before it. */
export function attachNote(part: Part, note: string): Part {
  const isKept = part.type === 'text-start' || part.type === 'tool-call' || part.providerMetadata
  return note && isKept ? { ...part, providerMetadata: { ...Object(part.providerMetadata), amends: { note } } } : part
}

/** Return the messages with `latest` before the last one, and each earlier note where its own turn had it. */
export function insertNotes(messages: Message[], latest: string): Message[] {
  return messages.flatMap((message, index) => {
    const answer = message.role === 'user' ? partsOf(messages[index + 1]) : []
    const earlier = answer.map((part) => Object(part.providerOptions).amends?.note).find(Boolean)
    const note = index === messages.length - 1 ? latest : earlier
    return note ? [{ role: 'user', content: String(note) }, message] : [message]
  })
}

/** Return the ids of the calls whose successful results the messages show. */
export function listResults(messages: Message[]): string[] {
  const results = messages.flatMap(partsOf).filter((part) => part.type === 'tool-result')
  return results.filter((part) => !/^error|denied/.test(Object(part).output?.type)).map((part) => part.toolCallId ?? '')
}
