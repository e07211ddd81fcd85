package resp

import (
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// Limits of what MONITOR shows of a command. Redis has no such limits. They are needed because escaping can make a line
// four times as large as the arguments.
const (
	monitorArgBytes  = 64 << 10
	monitorLineBytes = 1 << 20
)

// monitors are the connections that have sent MONITOR. They get a line for each command that arrives at the node. One that
// reads too slowly is disconnected, like a subscriber.
type monitors struct {
	// count is len(conns). It lets commands skip the lock if there are no monitors.
	count atomic.Int32
	mu    sync.Mutex
	conns map[*conn]struct{}
}

// add adds a connection. s is the slot of the reply to MONITOR.
func (m *monitors) add(c *conn, s *slot) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, ok := m.conns[c]; ok {
		return
	}
	if m.conns == nil {
		m.conns = make(map[*conn]struct{})
	}
	c.pipe.makeBarrier(s)
	m.conns[c] = struct{}{}
	m.count.Add(1)
}

func (m *monitors) remove(c *conn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, ok := m.conns[c]; ok {
		delete(m.conns, c)
		m.count.Add(-1)
	}
}

func (m *monitors) contains(c *conn) bool {
	if m.count.Load() == 0 {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	_, ok := m.conns[c]
	return ok
}

// show sends a command of c to all monitors. As in Redis, they see neither passwords nor commands with the flag
// "admin".
func (m *monitors) show(c *conn, cmd *command, args [][]byte) {
	if m.count.Load() == 0 || cmd.Has("admin") {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	msg := &message{bytes: monitorLine(time.Now(), c.session.database, c.nc.RemoteAddr().String(), cmd, args)}
	for monitor := range m.conns {
		if monitor == c && cmd.Name == "reset" {
			// RESET ends monitoring.
			continue
		}
		if u := monitor.mailbox.login.restrictedUser(); u != nil && !u.ReadsAll() && !mayShowTo(u, c, cmd, args) {
			continue
		}
		if !monitor.pipe.deliver(msg) {
			// Closing the connection may block.
			go monitor.dropSlow()
		}
	}
}

// mayShowTo reports whether a monitor with restricted user u may see a command of c. The user must be allowed to read
// all of the command's keys. Scripts are never shown, because their arguments may contain anything.
func mayShowTo(u *access.User, c *conn, cmd *command, args [][]byte) bool {
	call, err := access.ParseCall(c.session.database, args)
	if err != nil || cmd.Group == "scripting" {
		return false
	}
	if c.session.tx != nil && c.session.tx.database != call.Database {
		return false
	}
	keys := call.Command.AppendKeys(nil, call.Args)
	return len(keys) > 0 && !slices.ContainsFunc(keys, func(k catalog.Key) bool { return !u.May(catalog.Read, call.Database, call.Args[k.At]) })
}

func monitorLine(now time.Time, database int, client string, cmd *command, args [][]byte) []byte {
	b := fmt.Appendf(nil, "+%d.%06d [%d %s]", now.Unix(), now.Nanosecond()/1000, database, client)
	// argsToRedact is the number of following arguments to redact.
	argsToRedact := 0
	if cmd.Name == "auth" {
		argsToRedact = len(args)
	}
	for i, arg := range args {
		if len(b) > monitorLineBytes {
			b = fmt.Appendf(b, " (%d more arguments)", len(args)-i)
			break
		}
		b = append(b, ' ')
		switch {
		case i > 0 && argsToRedact > 0:
			argsToRedact--
			b = append(b, `"(redacted)"`...)
			continue
		case cmd.Name == "hello" && syntax.IsWord(arg, "auth"):
			argsToRedact = 2
		}
		b = appendQuoted(b, arg[:min(len(arg), monitorArgBytes)])
		if omittedBytes := len(arg) - monitorArgBytes; omittedBytes > 0 {
			b = fmt.Appendf(b, " (%d more bytes)", omittedBytes)
		}
	}
	return append(b, "\r\n"...)
}

// appendQuoted appends an argument in quotes, with the escapes of Redis.
func appendQuoted(b, arg []byte) []byte {
	b = append(b, '"')
	for _, c := range arg {
		switch {
		case c == '"' || c == '\\':
			b = append(b, '\\', c)
		case c >= ' ' && c <= '~':
			b = append(b, c)
		case c == '\n' || c == '\r' || c == '\t' || c == '\a' || c == '\b':
			// QuoteRune returns the escape in single quotes, such as '\n'.
			quoted := strconv.QuoteRune(rune(c))
			b = append(b, quoted[1:len(quoted)-1]...)
		default:
			b = fmt.Appendf(b, `\x%02x`, c)
		}
	}
	return append(b, '"')
}
