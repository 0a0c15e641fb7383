// Queries with the GraphQL client of @iota/iota-sdk, for what is new, what is old, and what the schema does not have:
// `node iota-graphql.mjs URL`.
import { IotaGraphQLClient } from '@iota/iota-sdk/graphql'
import { runAndPrint } from './chain.mjs'

await runAndPrint(async (url) => {
  const client = new IotaGraphQLClient({ url })
  const { data } = await client.query({ query: '{ chainIdentifier checkpoint { sequenceNumber } }' })
  const old = []
  for (const _ of Array(4)) {
    const found = await client.query({ query: '{ checkpoint(id: { sequenceNumber: 2000 }) { sequenceNumber } }' })
    old.push(found.data.checkpoint?.sequenceNumber)
  }
  const { errors } = await client.query({ query: '{ everything }' })
  return { ...data, old, errors: errors.map((error) => error.message) }
})
