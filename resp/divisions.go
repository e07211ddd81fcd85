package resp

import (
	"log/slog"
	"net"
	"sync"
	"time"
)

// divisionLogPeriod is the minimum time between two log lines about divided commands.
const divisionLogPeriod = time.Minute

// divisions reports the commands, such as a very large MGET, that run key by key and so are not atomic. A refusal would
// break bulk jobs that need no atomicity. It is safe for concurrent use.
type divisions struct {
	logger *slog.Logger

	mu       sync.Mutex
	count    uint64
	loggedAt time.Time
}

func (d *divisions) add(cmd *command, keys int, client net.Addr) {
	now := time.Now()
	d.mu.Lock()
	d.count++
	count := d.count
	isDue := count == 1 || now.Sub(d.loggedAt) >= divisionLogPeriod
	if isDue {
		d.loggedAt = now
	}
	d.mu.Unlock()
	if isDue {
		d.logger.Warn("resp: a command does not fit into one request, so it runs key by key and is not atomic",
			"command", cmd.Name, "keys", keys, "client", client, "total", count)
	}
}

func (d *divisions) total() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.count
}
