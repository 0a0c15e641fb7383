// ethers 5; its other provider sends batches.
import { ethers } from 'ethers5'
import { addresses, KEY, PINGED, pingUntil, RECEIVER, runAndPrint, VALUE } from './chain.mjs'

await runAndPrint(async (url) => {
  const provider = new ethers.providers.JsonRpcProvider(url)
  const wallet = new ethers.Wallet(KEY, provider)
  const output = { chain: (await provider.getNetwork()).chainId, block: await provider.getBlockNumber() }
  output.balances = (await Promise.all(addresses.map((address) => provider.getBalance(address)))).map(Number)

  const payment = { to: RECEIVER, value: VALUE }
  output.gas = (await wallet.estimateGas(payment)).toNumber()
  output.paid = (await (await wallet.sendTransaction(payment)).wait()).status
  output.balance = Number(await provider.getBalance(RECEIVER))

  const factory = new ethers.ContractFactory(PINGED.abi, PINGED.bytecode, wallet)
  const contract = await (await factory.deploy()).deployed()
  output.returned = (await contract.callStatic.ping()).toNumber()
  output.events = []
  contract.on('Pinged', (value, event) => output.events.push({ value: Number(value), transaction: event.transactionHash }))
  output.pings = await pingUntil(output.events, async () => (await (await contract.ping()).wait()).transactionHash)

  const batching = new ethers.providers.JsonRpcBatchProvider(url)
  const signed = await wallet.signTransaction(await wallet.populateTransaction(payment))
  const [sent, ...reads] = await Promise.all([
    batching.sendTransaction(signed),
    ...addresses.slice(0, 50).map((address) => batching.getCode(address)),
  ])
  output.batch = { paid: (await sent.wait()).status, reads: reads.length }
  return output
})
