// Package headroom lets the small heap of a busy server grow before it is collected.
//
// Go collects garbage when the heap has grown by a percentage of its live part. With a few dozen MiB of live data, a
// busy node would collect several times a second, and scan the same objects each time. A [Tuner] raises the percentage
// so that the heap reaches a minimum size first. It leaves the percentage alone for a heap that reaches that size
// anyway. When the process has become idle, the tuner returns the garbage's memory to the system.
//
// That saves about 7 % of the servers' CPU with small requests. To measure it, build a binary without the tuner, and run
// make bench-sides BENCH_FLAGS='-rows gain-* -before BINARY'.
//
// The minimum is at most a third of the runtime's memory limit, which is a quarter of the budget. So it stays far below
// the size at which package admit makes requests wait, and needs nothing of the share for sockets.
//
// The percentage belongs to the whole process. Therefore only the command uses this package, and a node that is embedded
// in another program does not.
package headroom
