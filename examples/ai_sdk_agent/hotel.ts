// A folder stands in for a hotel's booking service, which stores each booking under the caller's reference.
import { existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'

mkdirSync('bookings', { recursive: true })

export function book(guest: string, reference: string) {
  writeFileSync(`bookings/${reference}`, guest)
  return { id: reference }
}

export const find = (reference: string) => (existsSync(`bookings/${reference}`) ? { id: reference } : undefined)

export const cancel = (id: string) => rmSync(`bookings/${id}`, { force: true })
