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
// A large request reserves six times its length. A read or a script that needs more than it can get ends without
// effect, waits, and runs again. So does a write with a large response, whose size the leader learns before the write
// enters the log. Large writes also pass the [WriteWindow] of their group. While work waits, the gate forces garbage
// collections, and closes stalled connections that hold memory.
//
// Known gaps:
//
//   - The response to a write can exceed the budget if the values grow before it is applied, or if it is repeated after
//     an unknown outcome.
//   - A step of a transaction on several groups does not wait for the memory of its response, but is refused while the
//     heap is nearly full. A step with large values waits like other large work, while other groups hold its locks.
//   - An event above 64 KiB asks for 8 MiB, because the history does not keep its size.
//   - A mirror of a prefix takes more memory than it reserves.
//   - A gRPC client that begins an upload fast and then slows down holds memory for its whole length.
//   - A single stalled stream of a busy connection is not closed. A refused gRPC connection gets no reason.
//
// Other terms in this package:
//
//   - Ceiling: the size of the heap up to which large work is admitted. It is 60% of the [Budget].
//   - Standing memory: what long-lived objects take, such as connections, watches and subscriptions.
//   - Pending bytes: memory that is freed only when the client reads its replies or sends the rest of a request.
package admit
