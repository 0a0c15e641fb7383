// viem: `node viem.mjs URL [batch]`, with or without its batching.
import { createPublicClient, createWalletClient, http } from 'viem'
import { privateKeyToAccount } from 'viem/accounts'
import { anvil } from 'viem/chains'
import { addresses, KEY, PINGED, pingUntil, RECEIVER, runAndPrint, VALUE } from './chain.mjs'

await runAndPrint(async (url) => {
  const transport = process.argv[3] === 'batch' ? http(url, { batch: true }) : http(url)
  const client = createPublicClient({ chain: anvil, transport })
  const wallet = createWalletClient({ account: privateKeyToAccount(KEY), chain: anvil, transport })
  const receipt = (hash) => client.waitForTransactionReceipt({ hash })
  const output = { chain: await client.getChainId(), block: await client.getBlockNumber() }
  output.balances = await Promise.all(addresses.map((address) => client.getBalance({ address })))

  const payment = { to: RECEIVER, value: VALUE }
  output.gas = await client.estimateGas({ account: wallet.account, ...payment })
  output.paid = (await receipt(await wallet.sendTransaction(payment))).status === 'success' ? 1 : 0
  output.balance = await client.getBalance({ address: RECEIVER })

  const { contractAddress } = await receipt(await wallet.deployContract(PINGED))
  const contract = { address: contractAddress, abi: PINGED.abi }
  const call = { ...contract, functionName: 'ping' }
  output.returned = (await client.simulateContract(call)).result
  output.events = []
  client.watchContractEvent({
    ...contract,
    eventName: 'Pinged',
    onLogs: (logs) =>
      output.events.push(...logs.map((log) => ({ value: log.args.value, transaction: log.transactionHash }))),
  })
  output.pings = await pingUntil(output.events, async () => (await receipt(await wallet.writeContract(call))).transactionHash)

  const serializedTransaction = await wallet.signTransaction(await wallet.prepareTransactionRequest(payment))
  const [sent, ...reads] = await Promise.all([
    wallet.sendRawTransaction({ serializedTransaction }),
    ...addresses.slice(0, 50).map((address) => client.getTransactionCount({ address })),
  ])
  const receipts = [await receipt(sent), await wallet.sendTransactionSync(payment)]
  output.batch = { paid: receipts.every(({ status }) => status === 'success') ? 1 : 0, reads: reads.length }
  return output
})
