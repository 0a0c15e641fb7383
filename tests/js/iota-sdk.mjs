// What a wallet of IOTA Rebased does, with the library's own defaults: `node iota-sdk.mjs URL` prints what came of it
// as JSON.
import { IotaClient } from '@iota/iota-sdk/client'
import { Ed25519Keypair } from '@iota/iota-sdk/keypairs/ed25519'
import { Transaction } from '@iota/iota-sdk/transactions'
import { runAndPrint } from './chain.mjs'

const VALUE = 1_000_000_000
const PAYERS = 10
const options = { showEffects: true, showBalanceChanges: true }
const words = (promise) => promise.then(() => null, (error) => String(error))

// Pays somebody new, and reads at once what came of it.
async function pay(client) {
  const signer = new Ed25519Keypair()
  const recipient = new Ed25519Keypair().toIotaAddress()
  const transaction = new Transaction()
  const [coin] = transaction.splitCoins(transaction.gas, [VALUE])
  transaction.transferObjects([coin], recipient)
  const before = await client.getBalance({ owner: recipient })
  const { digest, effects } = await client.signAndExecuteTransaction({ transaction, signer, options })
  const found = await client.getTransactionBlock({ digest, options })
  const after = await client.getBalance({ owner: recipient })
  return {
    same: digest === (await transaction.getDigest({ client })) && found.digest === digest,
    status: effects.status.status,
    received: Number(after.totalBalance) - Number(before.totalBalance),
  }
}

await runAndPrint(async (url) => {
  const client = new IotaClient({ url })
  const owner = new Ed25519Keypair().toIotaAddress()
  const latest = await client.getLatestCheckpointSequenceNumber()
  const coins = await client.getCoins({ owner })
  const ids = coins.data.map((coin) => coin.coinObjectId)
  const first = await pay(client)
  const transaction = new Transaction()
  transaction.transferObjects([ids[0]], owner)
  transaction.setSender(owner)
  const dry = await client.dryRunTransactionBlock({ transactionBlock: await transaction.build({ client }) })
  const payments = await Promise.all(Array.from({ length: PAYERS }, () => pay(client)))
  const sent = await client.signAndExecuteTransaction({ transaction: new Transaction(), signer: new Ed25519Keypair() })
  const waited = await client.waitForTransaction({ digest: sent.digest, options })
  const calls = ['iota_getChainIdentifier', 'iotax_getReferenceGasPrice', 'unsafe_payIota']
  const batch = await fetch(url, {
    method: 'POST',
    headers: { 'Content-Type': 'application/json' },
    body: JSON.stringify(calls.map((method, id) => ({ jsonrpc: '2.0', id, method, params: [] }))),
  })
  return {
    chain: await client.getChainIdentifier(),
    version: await client.getRpcApiVersion(),
    checkpoint: (await client.getCheckpoint({ id: latest })).sequenceNumber === latest,
    page: (await client.getCheckpoints({ limit: 3, descendingOrder: true })).data.length,
    objects: (await client.multiGetObjects({ ids, options: { showContent: true } })).map((each) => each.data.objectId),
    coins: ids,
    dry: dry.effects.status.status,
    payments: [first, ...payments],
    waited: waited.effects.status.status,
    batch: await batch.json(),
    astray: await words(new IotaClient({ url: `${url}/nowhere` }).getChainIdentifier()),
    closed: await words(client.call('unsafe_payIota', [])),
  }
})
