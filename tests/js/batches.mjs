// What wallets ask again and again, in batches: `node batches.mjs URL` prints which answers came to each round, as JSON.
import { ethers } from 'ethers5'
import { createPublicClient, http } from 'viem'
import { addresses, runAndPrint } from './chain.mjs'

await runAndPrint(async (url) => {
  const ordered = new ethers.providers.JsonRpcBatchProvider(url) // takes answers by their place
  const viem = createPublicClient({ transport: http(url, { batch: true, retryCount: 0 }) })
  const rounds = []
  for (const address of addresses.slice(0, 10)) {
    const [balance, chain, count] = await Promise.all([
      ordered.send('eth_getBalance', [address, 'latest']),
      ordered.send('eth_chainId', []),
      ordered.send('eth_getTransactionCount', [address, 'latest']),
    ])
    const reads = [viem.getChainId(), viem.getBalance({ address }), viem.getTransactionCount({ address }), viem.getChainId()]
    rounds.push([balance, chain, count, ...(await Promise.all(reads))].map(Number))
  }
  return { rounds }
})
