import { describe } from './errors.ts'

/**
 * Return a value as JSON, with the content of the objects that `JSON.stringify` would turn into `{}`.
 *
 * @param isInput Throw for any other such object, because two different calls would then look like a repeat.
 */
export const toJson = (value: unknown, isInput = false): string =>
  JSON.stringify(value ?? null, (name, part) => {
    if (typeof part === 'bigint') return String(part)
    if (typeof part === 'string') return part.toWellFormed()
    if (part instanceof Set || part instanceof Map) return [...part]
    if (part instanceof Error) return { error: describe(part) }
    if (part instanceof Response) return { ok: part.ok && part.status !== 202, status: part.status }
    const kind = isInput && typeof part === 'object' && part?.constructor?.name
    if (!kind || kind === 'Object' || Array.isArray(part) || Object.keys(part).length) return part
    throw new TypeError(`The input ${name} is a ${kind}, which cannot be recorded. Pass plain data that identifies it.`)
  })
