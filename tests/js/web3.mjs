// web3.js 4, which knows no filters over HTTP: events are asked for.
import { Web3 } from 'web3'
import { addresses, KEY, PINGED, pingUntil, receiptOf, RECEIVER, SENDER, runAndPrint, VALUE } from './chain.mjs'

await runAndPrint(async (url) => {
  const web3 = new Web3(url)
  web3.eth.accounts.wallet.add(KEY)
  const output = { chain: await web3.eth.getChainId(), block: await web3.eth.getBlockNumber() }
  output.balances = await Promise.all(addresses.map((address) => web3.eth.getBalance(address)))

  const payment = { from: SENDER, to: RECEIVER, value: VALUE }
  output.gas = await web3.eth.estimateGas(payment)
  output.paid = (await web3.eth.sendTransaction(payment)).status
  output.balance = await web3.eth.getBalance(RECEIVER)

  const factory = new web3.eth.Contract(PINGED.abi)
  const contract = await factory.deploy({ data: PINGED.bytecode }).send({ from: SENDER })
  output.returned = await contract.methods.ping().call()
  output.events = []
  output.pings = await pingUntil(output.events, async () => {
    const { transactionHash, blockNumber } = await contract.methods.ping().send({ from: SENDER })
    const events = await contract.getPastEvents('Pinged', { fromBlock: blockNumber })
    output.events.push(...events.map((each) => ({ value: each.returnValues.value, transaction: each.transactionHash })))
    return transactionHash
  })

  const fields = { ...payment, gas: output.gas, gasPrice: await web3.eth.getGasPrice() }
  fields.nonce = await web3.eth.getTransactionCount(SENDER)
  const signed = await web3.eth.accounts.signTransaction(fields, KEY)
  const batch = new web3.BatchRequest()
  const sent = batch.add({ method: 'eth_sendRawTransaction', params: [signed.rawTransaction] })
  const reads = addresses.slice(0, 50).map((each) => batch.add({ method: 'eth_getCode', params: [each, 'latest'] }))
  await batch.execute()
  output.batch = { reads: (await Promise.all(reads)).length, paid: Number((await receiptOf(web3, await sent)).status) }
  return output
})
