import { serveUndos } from 'amends'
import { contracts } from './contracts.ts'

await serveUndos(contracts, { port: Number(process.env.PORT ?? 8480) })
console.log('Serving undos.')
