// What the clients of IOTA's gRPC API see at the gateway whose URL is given, in Node.js as in browsers.

import { createGrpcTransport, createGrpcWebTransport as createNodeWebTransport } from '@connectrpc/connect-node'
import { createGrpcWebTransport } from '@connectrpc/connect-web'
import { credentials, makeGenericClientConstructor } from '@grpc/grpc-js'
import { GrpcWebFetchTransport } from '@protobuf-ts/grpcweb-transport'
import { MessageType } from '@protobuf-ts/runtime'
import { ServiceType } from '@protobuf-ts/runtime-rpc'
import { connected, PACKAGE, STRING } from './ledger.mjs'

const baseUrl = process.argv[2]
async function protobufTs(format) {
  const Nothing = new MessageType('Nothing', [])
  const Info = new MessageType('Info', [{ no: 8, name: 'server', kind: 'scalar', T: STRING }])
  const service = new ServiceType(`${PACKAGE}.LedgerService`, [
    { name: 'GetServiceInfo', I: Nothing, O: Info },
    { name: 'Unknown', I: Nothing, O: Info },
  ])
  const transport = new GrpcWebFetchTransport({ baseUrl, format })
  const call = (method) => transport.unary(method, {}, transport.mergeOptions({})).response
  const unknown = await call(service.methods[1]).catch((error) => error)
  return { server: (await call(service.methods[0])).server, unknown: unknown.code }
}

async function grpcJs() {
  const bytes = (value) => value
  const method = (name, responseStream) => ({
    path: `/${PACKAGE}.LedgerService/${name}`,
    requestStream: false,
    responseStream,
    requestSerialize: bytes,
    requestDeserialize: bytes,
    responseSerialize: bytes,
    responseDeserialize: bytes,
  })
  const Client = makeGenericClientConstructor({ info: method('GetServiceInfo', false), unknown: method('Unknown', false), stream: method('StreamCheckpoints', true) })
  const client = new Client(new URL(baseUrl).host, credentials.createInsecure())
  const call = (name) => new Promise((resolve) => client[name](Buffer.alloc(0), (error, answer) => resolve(error ?? answer)))
  const info = await call('info')
  const unknown = await call('unknown')
  const first = await new Promise((resolve) => client.stream(Buffer.alloc(0)).once('data', resolve).on('error', () => {}))
  client.close()
  return { server: info.toString('latin1').includes('iota-node'), stream: first.length > 0, unknown: unknown.code }
}

const output = {
  'connect-node': await connected(createGrpcTransport({ baseUrl })),
  'connect-node, gRPC-Web': await connected(createNodeWebTransport({ baseUrl, httpVersion: '1.1' })),
  'connect-web': await connected(createGrpcWebTransport({ baseUrl })),
  'protobuf-ts, binary': await protobufTs('binary'),
  'protobuf-ts, text': await protobufTs('text'),
  'grpc-js': await grpcJs(),
}
console.log(JSON.stringify(output))
process.exit(0)
