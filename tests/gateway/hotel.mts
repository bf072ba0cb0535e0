// The contracts of the hotel in `hotel.py`. Run as a program, this file serves their undo route on the given port.
import { type Contract, serveUndos } from '../../clients/typescript/src/index.ts'

export async function ask(path: string, body: object) {
  const response = await fetch(`${process.env.HOTEL}/${path}`, { method: 'POST', body: JSON.stringify(body) })
  return response.json()
}

const withoutProbe = {
  effect: 'compensable',
  settles_in: '5s',
  undo: { arguments: { guest: 'output.guest' }, run: ({ guest }) => ask('cancel', { guest }) },
} satisfies Contract

const probe: Contract['probe'] = ({ guest }, { key }) => ask('find', { guest, key })

export const buildContracts = (lease?: string) => ({
  book: { ...withoutProbe, lease, probe },
  book_unprobed: { ...withoutProbe, lease },
})

if (process.argv[1] === import.meta.filename) await serveUndos(buildContracts(), { port: Number(process.argv[2]) })
