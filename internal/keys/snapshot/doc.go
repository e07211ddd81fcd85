// Package snapshot is the client's side of reads that see one moment in many requests; see flotillav1.Snapshot. The Go
// client and the Redis port share it. It does no I/O.
//
// A [Snapshot] marks each request of such a read. There are three kinds, and a read tries them in this order:
//
//	Single   allows one request, which a group answers from one state
//	Checked  lets groups refuse a request if its keys have changed since the read began. It needs no log entry
//	a view   has the state of each group at one moment. An [Opening] makes it, with two or three rounds of requests
//
// The first two are linearizable. A view has each transaction whole or not at all, each write that was acknowledged before
// its opening, and with each write all that its client had seen.
package snapshot
