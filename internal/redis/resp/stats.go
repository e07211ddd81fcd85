package resp

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/requeststats"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
)

// callCounts counts the calls of a command. Latency is measured from arrival to the complete reply, so it includes
// waiting for earlier commands.
type callCounts struct {
	requeststats.Counter
	// queued counts calls inside MULTI separately, because the client waits only for the EXEC.
	queued requeststats.Counter
	// baseline is the count at the last CONFIG RESETSTAT, or nil if there was none.
	baseline atomic.Pointer[requeststats.Count]
}

// sinceReset returns the count since the last CONFIG RESETSTAT, for INFO.
func (c *callCounts) sinceReset() requeststats.Count {
	// Load the baseline first, so that it cannot exceed the current count.
	baseline := c.baseline.Load()
	n := c.Count().Plus(c.queued.Count())
	if baseline != nil {
		n = n.Since(*baseline)
	}
	return n
}

// reset restarts the count for INFO. The underlying counters are not reset, because metrics must not decrease.
func (c *callCounts) reset() {
	n := c.Count().Plus(c.queued.Count())
	c.baseline.Store(&n)
}

// kindOf returns the request kind under which a command is counted.
func kindOf(c *command) requeststats.Kind {
	switch {
	case c.Has("blocking"):
		return requeststats.Blocking
	case c.Group == "scripting":
		return requeststats.Script
	case c.Group == "transactions":
		return requeststats.Transaction
	case c.Group == "pubsub":
		return requeststats.PubSub
	case c.Has("write"):
		return requeststats.Write
	case c.Has("readonly"):
		return requeststats.Read
	}
	return requeststats.Other
}

// Requests counts the commands of all clients since the server started.
func (s *Server) Requests() (counts requeststats.Counts) {
	s.commands.forEach(func(c *command) {
		kind := kindOf(c)
		counts[kind] = counts[kind].Plus(c.calls.Count())
	})
	counts[requeststats.Other] = counts[requeststats.Other].Plus(s.stats.refused.Count())
	return counts
}

// errorCodesMax limits the distinct error codes that are counted, because scripts can return arbitrary ones.
const errorCodesMax = 128

// errorCounts counts error replies by their first word.
type errorCounts struct {
	mu     sync.Mutex
	byCode map[string]int64
	total  int64
}

func (e *errorCounts) add(text string) {
	code, _, _ := strings.Cut(text, " ")
	e.mu.Lock()
	defer e.mu.Unlock()
	e.total++
	if e.byCode == nil {
		e.byCode = make(map[string]int64)
	}
	if _, ok := e.byCode[code]; ok || len(e.byCode) < errorCodesMax {
		e.byCode[code]++
	}
}

func (e *errorCounts) count() int64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.total
}

func (e *errorCounts) reset() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.byCode = nil
	e.total = 0
}

// recorder counts the commands of a connection.
type recorder struct {
	stats   *stats
	nc      net.Conn
	profile *profile
	login   *login
}

// record counts commands whose replies are complete.
func (r *recorder) record(slots []*slot) {
	now := time.Now()
	for len(slots) > 0 {
		n := countAlike(slots)
		r.count(now, slots[:n])
		slots = slots[n:]
	}
}

// countAlike returns the number of leading slots that have the same command and arrival time. Pipelines usually have long
// runs of them.
func countAlike(slots []*slot) int {
	first := &slots[0].call
	n := 1
	for ; n < len(slots); n++ {
		if call := &slots[n].call; call.cmd != first.cmd || call.queued != first.queued || call.arrivedAt != first.arrivedAt {
			break
		}
	}
	return n
}

// count records slots that have the same command and arrival time.
func (r *recorder) count(now time.Time, slots []*slot) {
	call := &slots[0].call
	clientErrors, clusterErrors, refused := 0, 0, 0
	for _, s := range slots {
		text := s.errorText()
		if text == "" {
			continue
		}
		r.stats.errors.add(text)
		refused += max(s.refusedCount, 1)
		if isClusterFailure(text) {
			clusterErrors++
		} else {
			clientErrors++
		}
	}
	latency := now.Sub(call.arrivedAt)
	switch {
	case call.cmd == nil && refused > 0:
		r.stats.refused.Add(0 /* latency */, refused, refused /* invalid */, 0 /* failed */)
	case call.cmd == nil:
		// The slots hold messages, or packed replies that were already counted.
	case call.queued:
		call.cmd.calls.queued.Add(latency, len(slots), clientErrors, clusterErrors)
	default:
		call.cmd.calls.Add(latency, len(slots), clientErrors, clusterErrors)
		if latency >= requeststats.SlowTime {
			r.stats.slow.Add(uint64(len(slots)))
		}
		if thresholdUs := r.stats.slowThresholdUs.Load(); thresholdUs >= 0 && latency.Microseconds() >= thresholdUs {
			r.addSlow(slots, now, latency)
		}
	}
}

// keysFound counts the keys that reads have found, and those that they have not.
type keysFound struct{ hits, misses int64 }

// add counts the keys of a part that is done. It skips commands that only a leader can run, because only the leader
// knows which keys they found.
func (k *keysFound) add(part *pipeline.EndedPart) {
	if !part.IsRead || part.Target.Shape == shapeRun {
		return
	}
	misses := int64(0)
	if part.RanAsRun {
		misses = missesInReply(part.Target.Shape, int64(part.Ops), part.Results[0].GetValue())
	}
	for _, result := range part.Results {
		if result.GetStatus() == flotillav1.Result_ABSENT {
			misses++
		}
	}
	k.misses += misses
	k.hits += int64(part.Ops) - misses
}

func (r *recorder) countKeys(found keysFound) {
	r.stats.hits.Add(found.hits)
	r.stats.misses.Add(found.misses)
}

// isClusterFailure reports whether an error says that the cluster could not carry out a command. Any other error means
// that something is wrong with the command.
func isClusterFailure(text string) bool {
	return strings.HasPrefix(text, notApplied) || strings.HasPrefix(text, unknownCode) ||
		strings.HasPrefix(text, internalCode) || strings.HasPrefix(text, noSpace)
}

// stats are a server's counters. CONFIG RESETSTAT sets them to 0.
type stats struct {
	started     time.Time
	connections atomic.Int64
	rejected    atomic.Int64
	traffic
	// hits and misses count the keys that string reads did and did not find.
	hits, misses    atomic.Int64
	protocolErrors  atomic.Int64
	slowSubscribers atomic.Int64
	errors          errorCounts
	// refused counts invalid and forbidden commands. It is never reset.
	refused requeststats.Counter
	// slow counts the commands that took at least requeststats.SlowTime. It is never reset.
	slow atomic.Uint64
	// slowThresholdUs is the slow log threshold in microseconds, or -1 if the log is disabled.
	slowThresholdUs atomic.Int64
	slowLog         requeststats.Latest[slowCommand]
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
	// Clients is the number of open connections.
	Clients int
	// Connections counts accepted connections.
	Connections int64
	// Rejected counts connections refused because of MaxClients.
	Rejected int64
	// Commands counts received commands.
	Commands int64
	// ProtocolErrors counts connections closed because of malformed input.
	ProtocolErrors int64
	// SlowSubscribers counts connections closed because they read their messages too slowly.
	SlowSubscribers int64
	// Slow counts commands that took requeststats.SlowTime or longer. It is never reset.
	Slow uint64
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

// slowArgBytes is the length to which the slow log truncates an argument, as in Redis.
const slowArgBytes = requeststats.KeyBytesMax

// slowCommand is an entry of the slow log.
type slowCommand struct {
	// call describes the command. Its arguments are truncated to slowArgBytes.
	call callInfo
	// firstArgBytes is the original length of the first argument.
	firstArgBytes int
	// endedAt is when the reply was complete.
	endedAt time.Time
	latency time.Duration
	client  net.Addr
	// name is the client's name.
	name   string
	user   string
	failed bool
}

// addSlow adds commands with the same latency to the slow log.
func (r *recorder) addSlow(slots []*slot, now time.Time, latency time.Duration) {
	slots = slots[max(0, len(slots)-requeststats.LatestMax):]
	size := 0
	for _, s := range slots {
		size += min(len(s.call.firstArg), slowArgBytes) + min(len(s.call.key), slowArgBytes)
	}
	// Use a single allocation, because under overload every command is slow.
	buf := make([]byte, 0, size)
	copyTruncated := func(arg []byte) []byte {
		if arg == nil {
			return nil
		}
		from := len(buf)
		buf = append(buf, arg[:min(len(arg), slowArgBytes)]...)
		return buf[from:len(buf):len(buf)]
	}
	e := slowCommand{endedAt: now, latency: latency, client: r.nc.RemoteAddr(), name: r.profile.get().name, user: r.login.name()}
	for _, s := range slots {
		e.call = s.call
		e.firstArgBytes = len(s.call.firstArg)
		e.failed = s.errorText() != ""
		e.call.firstArg, e.call.key = copyTruncated(s.call.firstArg), copyTruncated(s.call.key)
		r.stats.slowLog.Add(e)
	}
}

// args returns the command with its first argument. The others were not kept.
func (e *slowCommand) args() []string {
	// The name of a subcommand is the first argument.
	name, _, _ := strings.Cut(e.call.cmd.Name, "|")
	args := []string{name}
	switch omittedBytes := e.firstArgBytes - len(e.call.firstArg); {
	case e.call.argCount < 2:
	case e.call.cmd.Name == "auth":
		return append(args, "(redacted)")
	case omittedBytes > 0:
		args = append(args, fmt.Sprintf("%s... (%d more bytes)", e.call.firstArg, omittedBytes))
	default:
		args = append(args, string(e.call.firstArg))
	}
	if e.call.argCount > 2 {
		args = append(args, fmt.Sprintf("... (%d more arguments)", e.call.argCount-2))
	}
	return args
}

// profile is what other connections see of a connection.
type profile struct {
	mu       sync.Mutex
	snapshot profileSnapshot
}

func (p *profile) get() profileSnapshot {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.snapshot
}

func (p *profile) set(snapshot profileSnapshot) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.snapshot = snapshot
}

func (p *profile) setBlocked(isBlocked bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.snapshot.isBlocked = isBlocked
}

// profileSnapshot is what CLIENT LIST shows of a connection, as of the last read from its socket, or of the command in
// which it waits.
type profileSnapshot struct {
	takenAt time.Time
	command *command
	// queued is the number of commands queued since MULTI, or -1 outside a transaction.
	queued int
	// isBlocked is true while a command such as BLPOP waits for its keys.
	isBlocked bool
	resp3     bool
	database  int
	name      string
	library   string
	version   string
	// redirect is the ID of the connection that gets the invalidations: 0 for this one, -1 without client-side caching.
	redirect int64
	// subs is the number of subscriptions to channels, patterns and shard channels.
	subs [pubsub.Spaces]int
}

func (s profileSnapshot) subscribed() bool { return s.subs != [pubsub.Spaces]int{} }
