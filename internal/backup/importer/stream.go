package importer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

const (
	ackEvery = time.Second
	// sampleEvery is the interval between samples. The reported lag may be too high by this much.
	sampleEvery = 200 * time.Millisecond
	// roleSamples is the number of samples between two checks of the master's role and slots.
	roleSamples = 5
)

// stream is an import's replication link to one Redis master. It buffers the received commands on disk, in the spool, from
// which an applier commits them to the cluster. It reconnects after failures and failovers, and measures the lag.
type stream struct {
	im *Import
	// index selects the stream's position key.
	index    int
	slots    *slots
	spool    *spool
	lagMeter lagMeter
	// appliedSignal is signaled when the applied offset should be acknowledged to the master.
	appliedSignal chan struct{}
	// handledBytes is the size that the spool had when the applier was last idle, or -1 if it has not been idle yet.
	handledBytes atomic.Int64

	// mu guards the fields below.
	mu sync.Mutex
	// server is the current master. It changes when a Redis Cluster fails over.
	server remote.Server
	// peers lists the nodes to ask for the new master after a failover.
	peers []string
	// start is the point at which the spool begins. Its ID changes in a failover.
	start remote.Point
	// servers is the latest value for position.Servers.
	servers string
}

func (im *Import) newStream(index int, m *master) *stream {
	s := &stream{
		im: im, index: index, slots: m.slots, spool: newSpool(im.options.TempDir), appliedSignal: make(chan struct{}, 1),
		server: m.server, peers: m.peers, servers: m.addToServers(""),
	}
	s.handledBytes.Store(-1)
	s.lagMeter.lastAppliedSample = m.sample
	s.lagMeter.isEstimate = true
	return s
}

// masterAndStart returns the master, and the point at which the spool begins.
func (s *stream) masterAndStart() (remote.Server, remote.Point) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.server, s.start
}

func (s *stream) setStart(p remote.Point) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.start = p
}

func (s *stream) knownServers() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.servers
}

func (s *stream) rememberServers(m *master) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.servers = m.addToServers(s.servers)
}

// drain waits until all received commands are applied, and then returns its argument cause, which is the error that
// ended a link. If the source has lost its data, the spools hold the only copy of those commands.
func drain(ctx context.Context, streams []*stream, cause error) error {
	var copyErr copyAgainError
	if errors.As(cause, &copyErr) && copyErr.isLikelyToRecur {
		// There is no need to wait, because the master still has the data.
		return cause
	}
	for _, s := range streams {
		for arrivedBytes := s.spool.size(); !s.hasApplied(arrivedBytes); {
			if tick.Sleep(ctx, sampleEvery) != nil {
				return cause
			}
		}
	}
	return cause
}

// hasApplied reports whether the cluster has the copy, and all complete transactions up to the given size of the spool.
func (s *stream) hasApplied(bytes int64) bool {
	_, start := s.masterAndStart()
	return s.handledBytes.Load() >= bytes || s.lagMeter.read(time.Now()).applied > start.Offset+bytes
}

// copyAgainError says why the stream cannot be continued, although a new copy may succeed.
type copyAgainError struct {
	error
	// isLikelyToRecur is true if a new copy is likely to fail in the same way.
	isLikelyToRecur bool
}

// receive fills the spool, and connects again whenever the link fails. link may be nil at first.
func (s *stream) receive(ctx context.Context, link *remote.Link) (err error) {
	for tries, lastMessage := 0, ""; ; tries++ {
		if link != nil {
			if lastMessage != "" {
				s.im.note("Continuing with %v", s.slots)
			}
			began := time.Now()
			err = s.pump(ctx, link)
			lastMessage = ""
			if time.Since(began) > ackEvery {
				tries = 0
			}
		}
		if isPermanent(err) || ctx.Err() != nil {
			return err
		}
		if err != nil && lastMessage != err.Error() {
			lastMessage = err.Error()
			s.im.note("Waiting for %v: %s", s.slots, lastMessage)
		}
		if err := tick.Sleep(ctx, retryPauses.Delay(tries)); err != nil {
			return err
		}
		link, err = s.reconnect(ctx, tries)
	}
}

// isPermanent reports whether reconnecting to the source cannot fix an error.
func isPermanent(err error) bool {
	var refusal *remote.Error
	if errors.As(err, &refusal) {
		return slices.Contains([]string{"NOAUTH", "WRONGPASS", "NOPERM"}, refusal.Code())
	}
	return errors.Is(err, errTemp) || errors.As(err, new(stuckError)) || errors.As(err, new(copyAgainError))
}

// pump fills the spool from a link until the link fails. It acknowledges only applied commands, so that WAIT at the
// source keeps its meaning.
func (s *stream) pump(ctx context.Context, link *remote.Link) error {
	ctx, stop := context.WithCancel(ctx)
	var acking sync.WaitGroup
	defer acking.Wait()
	defer link.Close()
	defer stop()
	acking.Go(func() {
		ticker := time.NewTicker(ackEvery)
		defer ticker.Stop()
		// If Ack fails, ReadStream fails too and reports the error.
		for link.Ack(s.lagMeter.read(time.Now()).applied) == nil {
			select {
			case <-s.appliedSignal:
			case <-ticker.C:
			case <-ctx.Done():
				return
			}
		}
	})
	return link.ReadStream(ctx, s.spool)
}

// reconnect resumes replication from the current master, at the end of the spool.
func (s *stream) reconnect(ctx context.Context, tries int) (link *remote.Link, err error) {
	server, start := s.masterAndStart()
	m, err := dialMaster(ctx, s.findMaster(ctx, server, tries), s.slots)
	if err != nil {
		return nil, err
	}
	end := remote.Point{ID: start.ID, Offset: start.Offset + s.spool.size()}
	if err = m.canContinue(end); err == nil {
		link, err = m.conn.Sync(ctx, end, m.isValkey())
	}
	if err == nil && link.HasFullCopy {
		err = m.backlogOverrunError()
	}
	if err != nil {
		m.conn.Close()
		return nil, err
	}
	s.lagMeter.dropPending()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.server = m.server
	s.peers = m.peers
	s.start.ID = link.ID
	return link, nil
}

// canContinue returns an error if the master cannot resume its stream at p.
func (m *master) canContinue(p remote.Point) error {
	switch {
	case !m.hasHistory(p.ID):
		return m.lostHistoryError()
	case p.ID != m.replicationID() && p.Offset > m.forkOffset():
		cause := fmt.Errorf("the new master %s lacks the end of the old one's stream", m.server.Addr)
		return copyAgainError{cause, false /* isLikelyToRecur */}
	case p.Offset+1 < m.info.Int("repl_backlog_first_byte_offset"):
		// Do not send PSYNC, which would make the master write a full copy for nothing.
		return m.backlogOverrunError()
	}
	return nil
}

func (m *master) backlogOverrunError() error {
	return copyAgainError{fmt.Errorf("the backlog of %s (%s) no longer has the next commands: %s",
		m.server.Addr, bytesize.Text(m.backlogBytes()), m.backlogAdvice()), true /* isLikelyToRecur */}
}

// checkMayReplace returns an error if the master may have lost its data, so that a new copy must not replace the keys
// of a position. The cluster may then have the only copy, and only the operator may discard it.
//
// A server restarted from an old file reports that file's replication ID as its previous ID, just like a promoted
// replica. The difference is that a replica has been running since before the position's time.
func (m *master) checkMayReplace(p position) error {
	// Uptime is in whole seconds, so use the latest possible start time.
	startedAt := m.sample.sourceTime - 1000*(m.info.Int("uptime_in_seconds")-1)
	if p.ID == m.replicationID() {
		return nil
	}
	if m.hasHistory(p.ID) && startedAt < p.Time {
		return nil
	}
	return m.lostHistoryError()
}

func (m *master) lostHistoryError() error {
	return stuckErrorf("%s has not got the history that was imported: it was restarted, or is another server, "+
		"or has been without replicas for too long", m.server.Addr)
}

// findMaster asks a node of a Redis Cluster which master has the stream's slots. Each attempt asks a different node.
func (s *stream) findMaster(ctx context.Context, lastMaster remote.Server, tries int) remote.Server {
	s.mu.Lock()
	peers := s.peers
	s.mu.Unlock()
	if len(peers) == 0 {
		return lastMaster
	}
	// On an error, fall back to the last master, whose own error may explain more.
	l, _ := layoutAt(ctx, lastMaster.WithAddr(peers[tries%len(peers)]))
	for _, shard := range l.shards {
		if shard.slots.ranges() == s.slots.ranges() {
			return lastMaster.WithAddr(shard.addr)
		}
	}
	return lastMaster
}

// measure feeds the lagMeter. While the master is unreachable, the lag grows, and receive reports the reason.
func (s *stream) measure(ctx context.Context) error {
	for warned := false; ; {
		server, _ := s.masterAndStart()
		m, err := dialMaster(ctx, server, s.slots)
		if err == nil {
			err = s.sampleFrom(ctx, m)
			m.conn.Close()
		}
		// The link stays up during a failover to the importer, so stream.receive does not notice it.
		blocked := errors.Is(err, errFailsOverToImport)
		if blocked && !warned {
			s.im.note("WARNING: %v", err)
		}
		warned = blocked
		if isPermanent(err) {
			return err
		}
		if err := tick.Sleep(ctx, sampleEvery); err != nil {
			return err
		}
	}
}

// sampleFrom takes samples for as long as m is the master of the stream.
func (s *stream) sampleFrom(ctx context.Context, m *master) (err error) {
	warned := false
	for i := 1; err == nil; i++ {
		if _, start := s.masterAndStart(); !m.isMasterOf(start.ID) {
			return nil
		}
		s.lagMeter.add(m.sample, m.backlogBytes())
		s.rememberServers(m)
		if danger := m.checkBacklog(); danger != nil && !warned && !s.im.options.AcceptLoss {
			warned = true
			s.im.note("WARNING: %v", danger)
		}
		if err = tick.Sleep(ctx, sampleEvery); err == nil {
			err = m.refresh(ctx)
		}
		if err == nil && i%roleSamples == 0 {
			err = m.checkRole(ctx)
		}
	}
	return err
}
