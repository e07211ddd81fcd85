// Package admit keeps a node within its memory, and shares memory and processors fairly between clients.
//
// It measures the heap instead of counting buffers. The free memory is a ceiling minus the
// heap minus the open reservations. A large request takes a [Reservation]
// at the port where it arrives, and ends it when it is answered. Memory that
// remains in use after that, such as a reply that a slow client has not read, is visible in
// the heap.
//
// While a large request is still arriving, it has no reservation yet, but an [Upload] that covers only its own bytes.
//
// Each connection is an [Owner]. Work that does not fit waits in one queue. Users take turns in it, and so do the
// connections of a user. A port is a server for one protocol: gRPC, Redis or etcd.
//
// Callers must follow three rules:
//
//   - Work within [Owner.Allowance] needs no reservation.
//   - Only the requests of clients wait for memory. Raft, shard moves, later steps of transactions and renewals of
//     leases never do.
//   - Work that waits for a reservation must hold no other, because that could deadlock. [Reservation.Grow] does not
//     wait. Redis commands and scripts that run at a leader use a [Claim] instead, because the port that received
//     them may already hold a reservation.
//
// All methods may be called concurrently. A nil *Gate and a nil *Owner admit everything.
//
// Other terms in this package:
//
//   - Ceiling: the size of the heap up to which large work is admitted. It is 60% of the [Budget].
//   - Standing memory: what long-lived objects take, such as connections, watches and subscriptions.
//   - Pending bytes: memory that is freed only when the client reads its replies or sends the rest of a request.
package admit
