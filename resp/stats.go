package resp

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/requests"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// callCounts counts the calls of a command. A call takes from its arrival to the complete reply, and so also waits for
// the commands before it.
type callCounts struct {
	requests.Counter
	queued requests.Counter               // inside MULTI; their EXEC is what the client waits for
	before atomic.Pointer[requests.Count] // at the last CONFIG RESETSTAT; nil: there was none
}

// sinceReset is what INFO shows.
func (c *callCounts) sinceReset() requests.Count {
	before := c.before.Load() // first, so that what was counted later is not less
	n := c.Count().Plus(c.queued.Count())
	if before != nil {
		n = n.Since(*before)
	}
	return n
}

// reset begins a new count for INFO. Other counts go on, because metrics must not decrease.
func (c *callCounts) reset() {
	n := c.Count().Plus(c.queued.Count())
	c.before.Store(&n)
}

// kindOf is the kind of request that a command is.
func kindOf(c *command) requests.Kind {
	switch {
	case c.Has("blocking"):
		return requests.Blocking
	case c.Group == "scripting":
		return requests.Script
	case c.Group == "transactions":
		return requests.Transaction
	case c.Group == "pubsub":
		return requests.PubSub
	case c.Has("write"):
		return requests.Write
	case c.Has("readonly"):
		return requests.Read
	}
	return requests.Other
}

// Requests counts the commands of all clients since the server started.
func (s *Server) Requests() (all requests.Counts) {
	s.commands.each(func(c *command) {
		kind := kindOf(c)
		all[kind] = all[kind].Plus(c.calls.Count())
	})
	all[requests.Other] = all[requests.Other].Plus(s.stats.refused.Count())
	return all
}

// errorCodesMax limits how many codes of errors are counted, because scripts can make up any.
const errorCodesMax = 128

// errorCounts counts error replies by their first word.
type errorCounts struct {
	mu     sync.Mutex
	byCode map[string]int64
	all    int64
}

func (e *errorCounts) add(text string) {
	code, _, _ := strings.Cut(text, " ")
	e.mu.Lock()
	defer e.mu.Unlock()
	e.all++
	if e.byCode == nil {
		e.byCode = make(map[string]int64)
	}
	if _, there := e.byCode[code]; there || len(e.byCode) < errorCodesMax {
		e.byCode[code]++
	}
}

func (e *errorCounts) count() int64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.all
}

func (e *errorCounts) reset() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.byCode, e.all = nil, 0
}

// recorder counts the commands of a connection.
type recorder struct {
	stats   *stats
	nc      net.Conn
	profile *profile
}

// record counts commands whose replies are complete.
func (r *recorder) record(slots []*slot) {
	now := time.Now()
	for len(slots) > 0 {
		n := alike(slots)
		r.count(now, slots[:n])
		slots = slots[n:]
	}
}

// alike returns how many of the first slots are of the same command and have arrived together. In a pipeline these are
// mostly many.
func alike(slots []*slot) int {
	first, n := &slots[0].asked, 1
	for ; n < len(slots); n++ {
		if a := &slots[n].asked; a.cmd != first.cmd || a.queued != first.queued || a.arrived != first.arrived {
			break
		}
	}
	return n
}

// count counts slots that are alike.
func (r *recorder) count(now time.Time, slots []*slot) {
	a := &slots[0].asked
	wrong, failed, refused := 0, 0, 0
	for _, s := range slots {
		text := s.errorText()
		if text == "" {
			continue
		}
		r.stats.errors.add(text)
		refused += max(s.refused, 1)
		if isFailure(text) {
			failed++
		} else {
			wrong++
		}
	}
	took := now.Sub(a.arrived)
	switch {
	case a.cmd == nil && refused > 0:
		r.stats.refused.Add(0, refused, refused, 0)
	case a.cmd == nil: // messages, or replies that were counted before
	case a.queued:
		a.cmd.calls.queued.Add(took, len(slots), wrong, failed)
	default:
		a.cmd.calls.Add(took, len(slots), wrong, failed)
		if took >= requests.SlowTime {
			r.stats.slow.Add(uint64(len(slots)))
		}
		if from := r.stats.slowFrom.Load(); from >= 0 && took.Microseconds() >= from {
			r.addSlow(slots, now, took)
		}
	}
}

// keysFound counts the keys that reads have found, and those that they have not.
type keysFound struct{ hits, misses int64 }

func (k *keysFound) add(it *item, results []*flotillav1.Result) {
	for i := 0; i < len(results) && it.shape != shapeRun; i++ { // of a Run only the leader knows
		if results[i].GetStatus() == flotillav1.Result_ABSENT {
			k.misses++
		} else {
			k.hits++
		}
	}
}

func (r *recorder) countKeys(found keysFound) {
	r.stats.hits.Add(found.hits)
	r.stats.misses.Add(found.misses)
}

// isFailure reports whether an error says that the cluster could not carry a command out. Otherwise something is wrong
// with the command.
func isFailure(text string) bool {
	return strings.HasPrefix(text, notApplied) || strings.HasPrefix(text, errUnknownOutcome) ||
		strings.HasPrefix(text, errInternal) || strings.HasPrefix(text, noSpace)
}

// stats are a server's counters. CONFIG RESETSTAT sets them to 0.
type stats struct {
	started     time.Time
	connections atomic.Int64
	rejected    atomic.Int64
	traffic
	hits, misses    atomic.Int64 // keys that reads of strings have found, and not found
	protocolErrors  atomic.Int64
	slowSubscribers atomic.Int64
	errors          errorCounts
	refused         requests.Counter // commands that were not understood, or not allowed; never set to 0
	slow            atomic.Uint64    // likewise
	slowFrom        atomic.Int64     // microseconds from which on a command enters the slow log; -1 for none
	slowLog         requests.Latest[slowCommand]
}

func (s *stats) reset() {
	for _, n := range []*atomic.Int64{&s.connections, &s.rejected, &s.hits, &s.misses, &s.protocolErrors, &s.slowSubscribers} {
		n.Store(0)
	}
	for _, r := range []*rate{&s.commands, &s.received, &s.sent} {
		r.reset()
	}
	s.errors.reset()
}

// Stats are a server's counters since its start, or since the last CONFIG RESETSTAT.
type Stats struct {
	Clients         int    // open connections
	Connections     int64  // accepted connections
	Rejected        int64  // connections refused because of MaxClients
	Commands        int64  // received commands
	ProtocolErrors  int64  // connections closed because of malformed input
	SlowSubscribers int64  // connections closed because they read their messages too slowly
	Slow            uint64 // commands that took requests.SlowTime or longer, since the start
}

// Stats returns the counters.
func (s *Server) Stats() Stats {
	s.conns.mu.Lock()
	clients := len(s.conns.byID)
	s.conns.mu.Unlock()
	return Stats{
		Clients:         clients,
		Connections:     s.stats.connections.Load(),
		Rejected:        s.stats.rejected.Load(),
		Commands:        s.stats.commands.total.Load(),
		ProtocolErrors:  s.stats.protocolErrors.Load(),
		SlowSubscribers: s.stats.slowSubscribers.Load(),
		Slow:            s.stats.slow.Load(),
	}
}

// slowArgBytes is what is kept of an argument, as in Redis.
const slowArgBytes = requests.KeyBytesMax

// slowCommand is a command that took long.
type slowCommand struct {
	asked      asked     // with the first slowArgBytes of arguments
	firstBytes int       // that the first one had
	at         time.Time // when the reply was complete
	took       time.Duration
	client     net.Addr
	name       string // of the client
	failed     bool
}

// addSlow adds commands to the slow log that have taken equally long.
func (r *recorder) addSlow(slots []*slot, now time.Time, took time.Duration) {
	slots = slots[max(0, len(slots)-requests.LatestMax):]
	size := 0
	for _, s := range slots {
		size += min(len(s.asked.first), slowArgBytes) + min(len(s.asked.key), slowArgBytes)
	}
	kept := make([]byte, 0, size) // under overload every command comes here
	keep := func(arg []byte) []byte {
		if arg == nil {
			return nil
		}
		from := len(kept)
		kept = append(kept, arg[:min(len(arg), slowArgBytes)]...)
		return kept[from:len(kept):len(kept)]
	}
	e := slowCommand{at: now, took: took, client: r.nc.RemoteAddr(), name: r.profile.get().name}
	for _, s := range slots {
		e.asked, e.firstBytes, e.failed = s.asked, len(s.asked.first), s.errorText() != ""
		e.asked.first, e.asked.key = keep(s.asked.first), keep(s.asked.key)
		r.stats.slowLog.Add(e)
	}
}

// args returns the command with its first argument. The others are not known any more.
func (e *slowCommand) args() []string {
	args := []string{e.asked.cmd.Name}
	switch more := e.firstBytes - len(e.asked.first); {
	case e.asked.args < 2:
	case e.asked.cmd.Name == "auth":
		return append(args, "(redacted)")
	case more > 0:
		args = append(args, fmt.Sprintf("%s... (%d more bytes)", e.asked.first, more))
	default:
		args = append(args, string(e.asked.first))
	}
	if e.asked.args > 2 {
		args = append(args, fmt.Sprintf("... (%d more arguments)", e.asked.args-2))
	}
	return args
}

// profile is what other connections see of a connection.
type profile struct {
	mu   sync.Mutex
	seen seen
}

func (p *profile) get() seen {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.seen
}

func (p *profile) set(now seen) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.seen = now
}

// seen is what CLIENT LIST shows of a connection, as of its last read.
type seen struct {
	at       time.Time
	command  *command
	queued   int // commands queued by MULTI; -1 without MULTI
	resp3    bool
	database int
	name     string
	library  string
	version  string
	redirect int64              // see conn.redirect
	subs     [pubsub.Spaces]int // number of subscriptions
}

func (s seen) subscribed() bool { return s.subs != [pubsub.Spaces]int{} }
