// Package logqueue keeps a server from blocking on its own output.
//
// The reader of a server's log may be a stopped terminal, or a pipe to a program that hangs. An [Output] therefore queues
// all lines, and writes them in order from a separate goroutine. If the reader falls more than 4 MiB behind, the oldest
// lines are dropped and counted, and a notice with their number replaces them.
package logqueue
