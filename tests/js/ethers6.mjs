// ethers 6, which puts all it asks within 10 ms into one batch.
import { Contract, ContractFactory, JsonRpcProvider, Wallet } from 'ethers'
import { setTimeout } from 'node:timers/promises'
import { addresses, KEY, PINGED, pingUntil, RECEIVER, runAndPrint, VALUE } from './chain.mjs'

// The receipt of a transaction. ethers keeps answers for 250 ms, also that to the number of the next transaction.
async function receipt(sending) {
  const found = await (await sending).wait()
  await setTimeout(300)
  return found
}

await runAndPrint(async (url) => {
  const provider = new JsonRpcProvider(url)
  const wallet = new Wallet(KEY, provider)
  const output = { chain: (await provider.getNetwork()).chainId, block: await provider.getBlockNumber() }
  output.balances = await Promise.all(addresses.map((address) => provider.getBalance(address)))

  const payment = { to: RECEIVER, value: VALUE }
  output.gas = await wallet.estimateGas(payment)
  output.paid = (await receipt(wallet.sendTransaction(payment))).status
  output.balance = await provider.getBalance(RECEIVER)

  const factory = new ContractFactory(PINGED.abi, PINGED.bytecode, wallet)
  const contract = await factory.deploy()
  await receipt(contract.deploymentTransaction())
  output.returned = await contract.ping.staticCall()
  output.events = []
  await contract.on('Pinged', (value, { log }) => output.events.push({ value, transaction: log.transactionHash }))
  output.pings = await pingUntil(output.events, async () => (await receipt(contract.ping())).hash)

  const signed = await wallet.signTransaction(await wallet.populateTransaction(payment))
  const [sent, ...reads] = await Promise.all([
    provider.broadcastTransaction(signed),
    ...addresses.slice(0, 50).map((address) => provider.getCode(address)),
  ])
  output.batch = { paid: (await sent.wait()).status, reads: reads.length }
  return output
})
