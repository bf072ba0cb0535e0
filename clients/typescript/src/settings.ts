import { TaskError } from './errors.ts'

/** Where the gateway is, and the token that it expects. */
export interface Gateway {
  url: string
  token?: string | undefined
}

const variable = (name: string) => globalThis.process?.env[name]?.trim() || undefined

/** Return the gateway of the environment, or else that of the nearest `amends up`. */
export function findGateway(needsUndoRoute: boolean): Gateway {
  const url = variable('AMENDS_GATEWAY__URL')
  if (url) return { url, token: variable('AMENDS_GATEWAY__TOKEN')?.split(',')[0]?.trim() }
  const found = findDevServer()
  if (found && (found.has_app || !needsUndoRoute)) return found
  const problem = found ? 'This `amends up` cannot reach your undos' : 'AMENDS_GATEWAY__URL is not set'
  throw new TaskError('no_gateway', `${problem}. For development, run \`amends up --app URL_OF_YOUR_UNDO_ROUTE\`.`)
}

/** Return the token with which the compensator calls the undo route. */
export const findUndoToken = (): string | undefined =>
  variable('AMENDS_COMPENSATOR__CONNECTIONS__APP__TOKEN') ?? findDevServer()?.token

/** Return what `amends up` has written in this directory or above it, unless another user could have written that. */
function findDevServer(): (Gateway & { has_app: boolean }) | undefined {
  if (!globalThis.process?.getBuiltinModule) return undefined // an import of Node's modules would break a bundle
  const fs = process.getBuiltinModule('node:fs')
  const path = process.getBuiltinModule('node:path')
  for (let here = process.cwd(), below = ''; here !== below; below = here, here = path.dirname(here)) {
    const file = path.join(here, '.amends', 'up', 'gateway.json')
    const found = fs.existsSync(file) && fs.lstatSync(file)
    if (found && found.uid === process.getuid?.() && !(found.mode & 0o22)) {
      return JSON.parse(fs.readFileSync(file, 'utf8'))
    }
  }
  return undefined
}
