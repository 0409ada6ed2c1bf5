// pg-boss as a contender in the suite `inbox`, which starts this script. See README.md.
//
// The arguments are npm's prefix and the schema of the accounts. Each line of input is a JSON array of accounts. The
// script queues a job for each, drains the queue, and prints the seconds from the first UPDATE to the last commit.

import { createRequire } from 'node:module'
import { resolve } from 'node:path'
import { createInterface } from 'node:readline'

const [prefix, schema] = process.argv.slice(2)
const require = createRequire(resolve(prefix, 'package.json'))
const { PgBoss } = require('pg-boss')
const { Pool } = require('pg')

const QUEUE = 'credits'
// pg-boss gets a schema of its own, or idem's doctor would warn of its deferrable foreign keys.
const OWN = `${schema}_pg_boss`
const WORKERS = Number(process.env.IDEM_BENCH_PG_BOSS_WORKERS ?? 4)
const BATCH = Number(process.env.IDEM_BENCH_PG_BOSS_BATCH ?? 1000)
// With a name, the statement is prepared once for each connection.
const CREDIT = { name: 'credit', text: `UPDATE ${schema}.accounts SET credits = credits + 1 WHERE id = $1` }

const connectionString = process.env.IDEM_TEST_POSTGRES ?? 'postgres://postgres@127.0.0.1/postgres'
const pool = new Pool({ connectionString, max: WORKERS })
const clients = await Promise.all(Array.from({ length: WORKERS }, () => pool.connect()))

// Maintenance is off, like the service's pruner.
const boss = new PgBoss({ connectionString, schema: OWN, supervise: false, schedule: false })
await boss.start()
await boss.createQueue(QUEUE)

// `boss.work` pauses between batches, and completes them outside the handler's transaction. This loop never pauses, and
// commits a batch's fetch, updates and completion together, so each job takes effect exactly once.
async function work (client, times) {
  const db = { executeSql: (text, values) => client.query(text, values) }
  for (;;) {
    await client.query('BEGIN')
    const jobs = await boss.fetch(QUEUE, { batchSize: BATCH, db })
    if (jobs.length === 0) {
      return client.query('ROLLBACK')
    }
    times.first ??= performance.now()
    for (const job of jobs) {
      await client.query({ ...CREDIT, values: [job.data.account] })
    }
    await boss.complete(QUEUE, jobs.map(job => job.id), null, { db })
    await client.query('COMMIT')
    times.last = performance.now()
  }
}

console.log('ready')
for await (const line of createInterface({ input: process.stdin })) {
  await boss.insert(QUEUE, JSON.parse(line).map((account, number) => ({ data: { number, account } })))
  await clients[0].query(`VACUUM ANALYZE ${OWN}.job`)
  const times = {}
  await Promise.all(clients.map(client => work(client, times)))
  // Otherwise the server might vacuum the finished jobs during another contender's turn.
  await clients[0].query(`TRUNCATE ${OWN}.job`)
  console.log((times.last - times.first) / 1000)
}
await clients[0].query(`DROP SCHEMA ${OWN} CASCADE`)
process.exit()
