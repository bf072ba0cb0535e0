/** Runs all of amends in memory, for tests. It needs the `amends` command, but no Kafka or Redis. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { createInterface } from 'node:readline'
import type { Contracts } from './contracts.ts'
import type { Gateway } from './settings.ts'
import { serveUndos } from './undos.ts'

export interface Sandbox extends Gateway, AsyncDisposable {
  stop(): Promise<void>
}

/**
 * Start a gateway whose rollbacks call the handlers in `contracts`. Until it is stopped, it is the default gateway of
 * this process and of those that it starts.
 *
 * @param command The path of `amends`, if that is not on the PATH.
 */
export async function startSandbox(contracts: Contracts, command = 'amends'): Promise<Sandbox> {
  const token = crypto.randomUUID()
  const undos = await serveUndos(contracts, { port: 0, token })
  const env = {
    // A developer's own settings must not give a test's undos the connections of a real deployment.
    ...Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('AMENDS_'))),
    AMENDS_GATEWAY__TOKEN: token,
    AMENDS_COMPENSATOR__CONNECTIONS__APP__URL: `http://127.0.0.1:${(undos.address() as AddressInfo).port}`,
    AMENDS_COMPENSATOR__CONNECTIONS__APP__TOKEN: token,
  }
  const child = spawn(command, ['gateway', '--sandbox', '--port=0'], { env, stdio: ['pipe', 'pipe', 'inherit'] })
  const exited = once(child, 'exit').catch(() => {})
  const [url] = (await Promise.race([once(createInterface(child.stdout), 'line'), exited.then(() => [])])) as string[]
  if (!url) {
    undos.close()
    throw new Error(`\`${command} gateway\` did not start. Install it with \`pip install "amends[serve]"\`.`)
  }
  const settings = { AMENDS_GATEWAY__URL: url, AMENDS_GATEWAY__TOKEN: token }
  const before = Object.entries(process.env).filter(([name]) => name in settings)
  Object.assign(process.env, settings)
  const stop = async () => {
    for (const name in settings) delete process.env[name]
    Object.assign(process.env, Object.fromEntries(before))
    child.stdin.end()
    await exited
    undos.close().closeAllConnections()
  }
  return { url, token, stop, [Symbol.asyncDispose]: stop }
}
