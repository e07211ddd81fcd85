// Package admitrpc is a gRPC server that admits the requests of clients through package
// admit.
//
// Each connection of a client is an [admit.Owner], which [admit.OwnerOf] returns in interceptors and handlers. Calls
// from nodes have no owner. They never wait, and are never refused.
//
// # Requests
//
// The server reads the length of a message first. A connection may have some bytes of requests in progress without
// asking the gate: its allowance. If the message exceeds what is left of that, it waits for a reservation of memory
// (an [admit.Reservation]) before the body is read. A message above [admit.AllowanceMax] is read first, in steps that
// follow the client's rate, and waits for its reservation when it is complete; see [Arrival]. The memory of a request
// is held
//
//   - in a unary call, until the reply is encoded;
//   - in a stream of requests, until the next RecvMsg;
//   - in a stream with a single request, until that is decoded.
//
// A handler can change the first two with [KeepRequestMemory]. A refusal has the code Unavailable or
// ResourceExhausted, and wraps [admit.ErrBusy] or [admit.ErrTooLarge]. A stream can receive nothing after a refusal,
// but it can still send.
//
// A client can fill the flow-control window of a stream that waits for admission. So
// clients get small windows, and a waiting call reserves the memory of its window. Nodes
// need large windows. gRPC has only one window size for each server, so there are two
// servers, and the first HTTP/2 frame of a connection selects one; see [wire.ReadPreface].
//
// # Limits of users
//
// An interceptor or a handler that has authenticated a call passes its user to [LogIn], and charges the call with
// [BeginCharge] and [Turn.Take]; see package userlimit.
//
// # Replies
//
// gRPC queues a reply of any size at once. The server counts it as pending until gRPC has written it, so that the gate
// can disconnect a client that does not read. Handlers ask for the memory of replies themselves, with [Take].
package admitrpc
