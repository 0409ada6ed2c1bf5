// Measures what an idle pg-boss with three queues costs its database. See README.md.
//
// The arguments are npm's prefix and the number of seconds to measure. pg-boss has its default settings, and connects
// through a proxy that counts, as idem does in the suite `idle`.

import { once } from 'node:events'
import { createRequire } from 'node:module'
import { connect, createServer } from 'node:net'
import { resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'

const [prefix, seconds] = process.argv.slice(2)
const require = createRequire(resolve(prefix, 'package.json'))
const { PgBoss } = require('pg-boss')

// The server's `ReadyForQuery` outside a transaction, which ends the answer to each transaction.
const FINISHED = Buffer.from('Z\0\0\0\x05I', 'latin1')
const SCHEMA = `idle_pg_boss_${process.pid}`

const url = new URL(process.env.IDEM_TEST_POSTGRES ?? 'postgres://postgres@127.0.0.1/postgres')
const upstream = { host: url.hostname, port: Number(url.port || 5432) }
let bytes = 0
let transactions = 0

const proxy = createServer((client) => {
  const server = connect(upstream)
  client.on('data', (chunk) => { bytes += chunk.length })
  server.on('data', (chunk) => {
    bytes += chunk.length
    transactions += chunk.subarray(-FINISHED.length).equals(FINISHED) ? 1 : 0
  })
  client.pipe(server).pipe(client)
})
await once(proxy.listen(0, '127.0.0.1'), 'listening')
url.host = `127.0.0.1:${proxy.address().port}`

const boss = new PgBoss({ connectionString: url.href, schema: SCHEMA })
await boss.start()
for (const queue of ['billing', 'shipping', 'receipts']) {
  await boss.createQueue(queue)
  await boss.work(queue, async () => {})
}

await sleep(14_000)
bytes = 0
transactions = 0
await sleep(seconds * 1000)
const megabytes = bytes / seconds * 86_400 / 1e6
console.log(`pg-boss: ${(transactions / seconds).toFixed(2)} transactions a second, ${megabytes.toFixed(0)} MB a day`)

await boss.stop({ close: false })
await boss.getDb().executeSql(`DROP SCHEMA ${SCHEMA} CASCADE`)
process.exit()
