// graphile-worker as a contender in the suite `rates`, which starts this script for each turn. See README.md.
//
// The arguments are npm's prefix and the schema of the accounts. Each line of input is an id, for which the script
// sends itself a job. Like an idempotent handler, the job inserts a claim and does its work in one transaction. It
// prints how many milliseconds have passed since the time with which its id begins.

import { createRequire } from 'node:module'
import { resolve } from 'node:path'
import { createInterface } from 'node:readline'

const [prefix, schema] = process.argv.slice(2)
const require = createRequire(resolve(prefix, 'package.json'))
const { Logger, run } = require('graphile-worker')
const { Pool } = require('pg')

const OWN = `${schema}_graphile`
// With a name, a statement is prepared once for each connection.
const SEND = { name: 'send', text: `SELECT ${OWN}.add_job('credit', json_build_object('id', $1::text))` }
const CLAIM = {
  name: 'claim',
  text: `INSERT INTO ${schema}.processed_messages (consumer, message_id) VALUES ('rates', $1) ON CONFLICT DO NOTHING`
}
const CREDIT = { name: 'credit', text: `UPDATE ${schema}.accounts SET credits = credits + 1 WHERE id = 1` }

const connectionString = process.env.IDEM_TEST_POSTGRES ?? 'postgres://postgres@127.0.0.1/postgres'
// Connections stay open, because the processor time of a closed one could not be read.
const pgPool = new Pool({ connectionString, max: 10, idleTimeoutMillis: 0 })

async function inTransaction (work) {
  const client = await pgPool.connect()
  await client.query('BEGIN')
  await work(client)
  await client.query('COMMIT')
  client.release()
}

function credit ({ id }) {
  return inTransaction(async client => {
    const claimed = await client.query({ ...CLAIM, values: [id] })
    if (claimed.rowCount === 1) {
      process.stdout.write(`${performance.timeOrigin + performance.now() - parseFloat(id)}\n`)
      await client.query(CREDIT)
    }
  })
}

const logger = new Logger(() => () => {})
const runner = await run({ pgPool, schema: OWN, concurrency: 8, logger, taskList: { credit } })
for await (const id of createInterface({ input: process.stdin })) {
  await inTransaction(client => client.query({ ...SEND, values: [id] }))
}
await runner.stop()
await pgPool.query(`DROP SCHEMA ${OWN} CASCADE`)
process.exit()
