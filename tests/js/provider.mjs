// What a program asks, of which some nodes take only a part: `node provider.mjs URL` prints how much came back, as JSON.
import { JsonRpcProvider, Wallet } from 'ethers'
import { createPublicClient, http } from 'viem'
import { addresses, KEY, RECEIVER, runAndPrint, VALUE } from './chain.mjs'

await runAndPrint(async (url) => {
  const ethers = new JsonRpcProvider(url, undefined, { batchMaxCount: 1 })
  const sent = await new Wallet(KEY, ethers).sendTransaction({ to: RECEIVER, value: VALUE })
  const single = await Promise.all(addresses.slice(0, 10).map((address) => ethers.getBalance(address)))

  const viem = createPublicClient({ transport: http(url, { batch: true, retryCount: 0 }) })
  const batched = await Promise.all(addresses.slice(0, 20).map((address) => viem.getBalance({ address })))
  const logs = await viem.getLogs({ fromBlock: 0n, toBlock: 3n })
  return { sent: Number(Boolean(sent.hash)), single: single.length, batched: batched.length, logs: logs.length }
})
