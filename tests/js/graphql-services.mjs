// GraphQL services with the schema of IOTA Rebased: `node graphql-services.mjs CHECKPOINTS...` starts one for each number,
// so many checkpoints behind the newest one, and prints their URLs as a line of JSON. They end with the standard input.
import { readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { buildSchema, graphql } from 'graphql'
import { useServer } from 'graphql-ws/use/ws'
import { WebSocketServer } from 'ws'

const file = 'node_modules/@iota/iota-sdk/src/graphql/generated/2025.2/schema.graphql'
const schema = buildSchema(readFileSync(new URL(file, import.meta.url), 'utf8'), { assumeValidSDL: true })

const checkpoint = (sequenceNumber) => ({ sequenceNumber, timestamp: new Date(sequenceNumber * 200).toISOString() })

const newest = (behind) => Math.floor(Date.now() / 200) - behind
const oldest = (behind) => (behind ? 5000 : 1000)

async function answer(request, behind) {
  const chunks = []
  for await (const chunk of request) chunks.push(chunk)
  const { query, variables } = JSON.parse(Buffer.concat(chunks))
  const rootValue = {
    chainIdentifier: '6364aad5',
    checkpoint: ({ id }) => {
      const number = id?.sequenceNumber ?? newest(behind)
      return number < oldest(behind) ? null : checkpoint(number)
    },
    checkpoints: () => ({ nodes: [checkpoint(oldest(behind))] }),
  }
  return JSON.stringify(await graphql({ schema, source: query, rootValue, variableValues: variables }))
}

// An event with each checkpoint.
async function* events(behind) {
  for (let number = newest(behind) + 1; ; number++) {
    while (newest(behind) < number) await new Promise((later) => setTimeout(later, 50))
    yield { events: { __typename: 'Event', timestamp: checkpoint(number).timestamp } }
  }
}

async function start(behind) {
  const server = createServer((request, response) => {
    response.setHeader('Content-Type', 'application/json')
    answer(request, behind).then(
      (text) => response.end(text),
      () => response.writeHead(400).end(),
    )
  })
  const roots = { query: { chainIdentifier: '6364aad5' }, subscription: { events: () => events(behind) } }
  useServer({ schema, roots }, new WebSocketServer({ server, path: '/subscriptions' }))
  await new Promise((ready) => server.listen(0, '127.0.0.1', ready))
  return `http://127.0.0.1:${server.address().port}`
}

console.log(JSON.stringify(await Promise.all(process.argv.slice(2).map(Number).map(start))))
process.stdin.resume().on('end', () => process.exit(0))
