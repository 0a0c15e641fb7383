// What ethers and viem get for state of an old block and of the latest one: `node old-state.mjs URL` prints it as JSON.
import { inspect } from 'node:util'
import { JsonRpcProvider } from 'ethers'
import { createPublicClient, http } from 'viem'
import { anvil } from 'viem/chains'
import { RECEIVER, runAndPrint } from './chain.mjs'

const OLD = 5

await runAndPrint(async (url) => {
  const ethers = new JsonRpcProvider(url)
  const viem = createPublicClient({ chain: anvil, transport: http(url, { batch: true }) })
  const reads = {
    ethers: [(block) => ethers.getBalance(RECEIVER, block), 'latest'],
    viem: [(block) => viem.getBalance({ address: RECEIVER, blockNumber: block && BigInt(block) }), undefined],
  }
  const output = {}
  for (const [library, [balance, latest]] of Object.entries(reads)) {
    const asked = await Promise.allSettled([OLD, latest, OLD, latest, OLD].map(balance))
    output[library] = asked.map(({ value, reason }) => (reason ? inspect(reason, { depth: 8 }) : Number(value)))
  }
  return output
})
