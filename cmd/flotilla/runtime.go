package main

import (
	"os"
	"runtime"
	"runtime/debug"
)

// diskProcs is added to a server's GOMAXPROCS. A thread in fdatasync keeps its P until the
// runtime takes it back, and the log and the store each sync from one thread at a time.
const diskProcs = 2

// gcPercent is the GOGC of a server. Most of its memory holds tables and blocks without
// pointers, which cost the collector nothing. With half of Go's default a server takes a
// third less memory and is as fast.
const gcPercent = 50

// isServer reports whether a command line runs nodes.
func isServer(args []string) bool {
	c, _, err := newRootCommand().Find(args)
	return err == nil && (c.Name() == "start" || c.Name() == "dev")
}

// tuneRuntime tunes Go's runtime for a server that syncs its disk all the time. Settings in
// the environment win. It returns how many cores the process may use.
func tuneRuntime() (cores int) {
	cores = min(runtime.GOMAXPROCS(0), runtime.NumCPU())
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + diskProcs)
	}
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	return cores
}
