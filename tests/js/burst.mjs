// Much at once: `node burst.mjs URL` pays, asks 100 times at once for the receipt, each in a request of its own, and
// reads 300 balances in batches of 50. It prints how many of each there were, as JSON.
import { JsonRpcProvider } from 'ethers'
import { ethers } from 'ethers5'
import { KEY, RECEIVER, runAndPrint, unused, VALUE } from './chain.mjs'

await runAndPrint(async (url) => {
  const single = new ethers.providers.JsonRpcProvider(url)
  const sent = await new ethers.Wallet(KEY, single).sendTransaction({ to: RECEIVER, value: VALUE })
  await sent.wait()
  const ask = () => single.send('eth_getTransactionReceipt', [sent.hash])
  const receipts = await Promise.all(Array.from({ length: 100 }, ask))

  const batching = new JsonRpcProvider(url)
  const read = (address) => batching.send('eth_getBalance', [address, 'latest'])
  const addresses = unused(300) // each its own, as ethers joins equal calls
  let balances = 0
  for (let first = 0; first < addresses.length; first += 50) {
    balances += (await Promise.all(addresses.slice(first, first + 50).map(read))).length
  }
  return { receipts: receipts.filter(Boolean).length, balances }
})
