// Package admit keeps a node within its memory, and shares memory and processors fairly between clients.
//
// It measures the heap instead of counting buffers. The free memory is a ceiling minus the
// heap minus the open promises. A [Promise] is a reservation of memory. Large work takes
// one at the port where it arrives, and ends it when the request is answered. Memory that
// remains in use after that, such as a reply that a slow client has not read, is visible in
// the heap.
//
// Each connection is an [Owner]. Work that does not fit waits in one queue. Users take turns in it, and so do the
// connections of a user.
//
// Callers must follow three rules:
//
//   - Work within [Owner.Allowance] does not ask.
//   - Only ports wait. Raft, moves, later steps of transactions and renewals of leases never do.
//   - Work that waits holds no promise, because that could deadlock. [Promise.Grow] does not wait.
//     Programs at a leader, whose port may hold a promise, use a [Claim].
//
// All methods may be called concurrently. A nil *Gate and a nil *Owner admit everything.
package admit
