/** The route through which the compensator calls undos, probes and verifies. */

import type { Server } from 'node:http'
import type { Contracts } from './contracts.ts'
import { reportsError } from './error-results.ts'
import { isRefusal, isUnavailable, Refused } from './errors.ts'
import { copyOutput, REPEAT, toJson } from './json.ts'
import { findUndoToken } from './settings.ts'

const reply = (status: number, body: object, headers = {}) =>
  new Response(toJson(body), { status, headers: { 'content-type': 'application/json', ...headers } })

const parse = (text: string) => JSON.parse(text, (name, value) => (name === REPEAT ? undefined : value))

/** Digests are compared, so that the time of a comparison says nothing about the token. */
const digest = async (text: string) =>
  new Uint8Array(await crypto.subtle.digest('SHA-256', new TextEncoder().encode(text))).join()

/**
 * Return a handler for the POST requests of the compensator's connection.
 *
 * @param token The connection's token. Default: `AMENDS_COMPENSATOR__CONNECTIONS__APP__TOKEN`, or else that of the
 *   nearest `amends up`. Without any, every request is refused.
 */
export function undoHandler(contracts: Contracts, token?: string): (request: Request) => Promise<Response> {
  return async (request) => {
    const expected = token ?? findUndoToken()
    const given = request.headers.get('authorization') ?? ''
    if (!expected || (await digest(given)) !== (await digest(`Bearer ${expected}`))) {
      console.error(`amends: the undo route has refused a request, because ${expected ? 'of its' : 'it has no'} token.`)
      return reply(401, { result: 'unauthorized' })
    }
    const body = await request
      .text()
      .then(parse)
      .catch(() => undefined)
    if (typeof body?.tool !== 'string') return reply(400, { result: 'invalid' })
    try {
      return reply(200, await run(contracts, body))
    } catch (error) {
      // The error stays in this log, because it may quote a secret.
      console.error('amends: the %s of %s has failed:', body.role, body.tool, error)
      // The compensator takes a 5xx, or a delay, for an outage, and anything else for a fault of the handler.
      const isOutage = isUnavailable(error)
      if (isRefusal(error)) return reply(422, { result: 'refused' }, isOutage ? { 'retry-after': '1' } : {})
      return reply(isOutage ? 503 : 424, { result: 'unknown' })
    }
  }
}

async function run(contracts: Contracts, asked: { role: string; tool: string; arguments: unknown; key: string }) {
  const { role, tool, arguments: values, key } = asked
  const contract = Object.hasOwn(contracts, tool) ? contracts[tool] : undefined
  if (role === 'undo' && contract?.undo) {
    const result = await contract.undo.run(values, { key }) // `fetch` and some SDKs return their failures
    const { error, ok, success, status } = Object(result) // these may be getters, which a copy lacks
    const isDoubtful = error || ok === false || success === false || status === 202
    if (isDoubtful || reportsError(copyOutput(result)))
      throw new Error('Its result is not a plain success.', { cause: result })
    return { result: 'undone' }
  }
  if (role === 'verify' && contract?.verify) {
    return { result: choose(await contract.verify(values, { key }), 'undone', 'still_there') }
  }
  if (role === 'probe' && contract?.probe) {
    const found = await contract.probe(values, { key })
    return { result: choose(found.present, 'present', 'absent'), output: found.present ? (found.output ?? null) : null }
  }
  throw new Refused(`This deployment has no ${role} for ${tool}.`)
}

function choose(answer: unknown, ifTrue: string, ifFalse: string): string {
  if (typeof answer !== 'boolean') throw new TypeError(`The handler must answer true or false, not ${typeof answer}.`)
  return answer ? ifTrue : ifFalse
}

/** Serve `undoHandler` in Node, for a program that has no web server of its own. */
export function serveUndos(contracts: Contracts, options: { port: number; host?: string; token?: string }) {
  const handle = undoHandler(contracts, options.token)
  const server = process.getBuiltinModule('node:http').createServer(async (incoming, outgoing) => {
    const headers = { authorization: incoming.headers.authorization ?? '' }
    const request = { method: 'POST', headers, body: incoming, duplex: 'half' } as unknown as RequestInit
    const response = await handle(new Request('http://localhost', request))
    outgoing.writeHead(response.status, Object.fromEntries(response.headers)).end(await response.text())
  })
  return new Promise<Server>((resolve, reject) => {
    server.once('error', reject).listen(options.port, options.host ?? '127.0.0.1', () => resolve(server))
  })
}
