// Subscribes to IOTA's events with the protocol's reference client: `node graphql-subscriptions.mjs URL LIMIT`. Prints what
// comes of each operation as JSON.
import { createClient } from 'graphql-ws'
import WebSocket from 'ws'

const [url, limit] = process.argv.slice(2)
const EVENTS = 'subscription { events { ...Time } } fragment Time on Event { timestamp }'
const connect = () => createClient({ url, webSocketImpl: WebSocket, lazy: false, retryAttempts: 0, onNonLazyError: () => {} })
const clients = [connect(), connect()]

async function first(stream) {
  try {
    const { value } = await stream.next()
    return value.errors?.[0].message ?? (Date.parse(value.data.events.timestamp) ? 'event' : value)
  } catch (errors) {
    return errors[0].message
  }
}

const open = (number, query = EVENTS) => clients[number % 2].iterate({ query })
const output = { invalid: await first(open(0, 'subscription { nothing }')), query: await first(open(0, '{ chainIdentifier }')) }
const streams = Array.from({ length: Number(limit) }, (_, number) => open(number))
output.withinLimit = await Promise.all(streams.map(first))
output.beyondLimit = await first(open(0))
await streams[0].return()
output.afterUnsubscribing = await first(open(0))
console.log(JSON.stringify(output))
process.exit(0)
