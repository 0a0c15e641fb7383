// What each library makes of a closed method and of a wrong argument beside a good call, all at once:
// `node refused.mjs URL` prints it as JSON.
import { inspect } from 'node:util'
import { JsonRpcProvider } from 'ethers'
import { ethers } from 'ethers5'
import { createPublicClient, http } from 'viem'
import { anvil } from 'viem/chains'
import { Web3 } from 'web3'
import { runAndPrint } from './chain.mjs'

const viem = (transport) => {
  const client = createPublicClient({ chain: anvil, transport })
  return (method, params) => client.request({ method, params })
}

const LIBRARIES = {
  'ethers 6': (url) => {
    const provider = new JsonRpcProvider(url)
    return (method, params) => provider.send(method, params)
  },
  'ethers 5': (url) => {
    const provider = new ethers.providers.JsonRpcBatchProvider(url)
    return (method, params) => provider.send(method, params)
  },
  viem: (url) => viem(http(url)),
  'viem with batching': (url) => viem(http(url, { batch: true })),
  'web3.js 4': (url) => {
    const { requestManager } = new Web3(url)
    return (method, params) => requestManager.send({ method, params })
  },
}

async function asked(ask) {
  const [closed, wrong, good] = await Promise.allSettled([
    ask('eth_sign', [{}]),
    ask('eth_getBalance', ['0x1', 'latest']),
    ask('eth_chainId', []),
  ])
  const words = ({ reason }) => inspect(reason, { depth: 8 })
  return { closed: words(closed), wrong: words(wrong), good: good.value }
}

await runAndPrint(async (url) => {
  const output = {}
  for (const [library, connect] of Object.entries(LIBRARIES)) output[library] = await asked(connect(url))
  return output
})
