package resp

import (
	"sync/atomic"
	"time"
)

// scanWaitMax is how long a step of a scan waits for a shard that is unavailable. Redis fails no scan, so programs
// mistake an error for the end. A garbage collector then deletes what it has not seen.
const scanWaitMax = time.Minute

// patience says until when a read starts over after a timeout. The zero value allows no restart. A single long timeout
// would not notice that the client has gone, or that the server stops.
type patience struct {
	end time.Time
	// closing is Server.closing.
	closing *atomic.Bool
}

// patienceFor returns the patience of a read for a command, which may be nil.
func (p *pipe) patienceFor(cmd *command) patience {
	if cmd == nil {
		return patience{}
	}
	switch cmd.Name {
	case "scan", "hscan", "sscan", "zscan":
		return patience{end: time.Now().Add(scanWaitMax), closing: p.closing}
	}
	return patience{}
}

func (p patience) remains() bool { return time.Now().Before(p.end) && !p.closing.Load() }
