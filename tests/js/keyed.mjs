// Libraries that get nothing but a URL with an API key: `node keyed.mjs URL`. Prints the chain id that each one reads.
import { JsonRpcProvider, WebSocketProvider } from 'ethers'
import { createPublicClient, http, webSocket } from 'viem'
import { runAndPrint } from './chain.mjs'

await runAndPrint(async (url) => {
  const ws = url.replace('http', 'ws')
  const providers = [new JsonRpcProvider(url), new WebSocketProvider(ws)]
  const clients = [http(url), webSocket(ws)].map((transport) => createPublicClient({ transport }))
  return Promise.all([
    ...providers.map(async (provider) => Number(await provider.send('eth_chainId', []))),
    ...clients.map((client) => client.getChainId()),
  ])
})
