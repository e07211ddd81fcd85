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
	ackEvery    = time.Second
	sampleEvery = 200 * time.Millisecond // the lag that is shown may be too high by this
	roleSamples = 5                      // after so many, the master's slots are checked again
)

// stream is the link to one master, and what has come through it.
type stream struct {
	im      *Import
	index   int // of its position key
	slots   *slots
	spool   *spool
	gauge   gauge
	applied chan struct{} // has an element if the master has not been told yet
	// handled is the size that the spool had when the applier was last idle, or -1 if it has not been idle yet.
	handled atomic.Int64

	mu     sync.Mutex    // guards what follows
	server remote.Server // changes in a failover of a Redis Cluster
	peers  []string      // which may know where to
	start  remote.Point  // of the spool. The ID changes in a failover
	// servers is the latest value for position.Servers.
	servers string
}

func (im *Import) newStream(index int, m *master) *stream {
	s := &stream{
		im: im, index: index, slots: m.slots, spool: newSpool(im.o.Temp), applied: make(chan struct{}, 1),
		server: m.server, peers: m.peers, servers: m.remember(""),
	}
	s.handled.Store(-1)
	s.gauge.reached, s.gauge.guessed = m.at, true
	return s
}

// link returns the master, and the point at which the spool begins.
func (s *stream) link() (remote.Server, remote.Point) {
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
	s.servers = m.remember(s.servers)
}

// drain returns the error with which the link to a master has ended, but only after the cluster has all that has
// arrived. If the source has lost its data, the temporary files have the only copy.
func drain(ctx context.Context, streams []*stream, cause error) error {
	var again copyAgainError
	if errors.As(cause, &again) && again.recurs { // The master has just shown that it has the data.
		return cause
	}
	for _, s := range streams {
		for arrived := s.spool.size(); !s.hasApplied(arrived); {
			if tick.Sleep(ctx, sampleEvery) != nil {
				return cause
			}
		}
	}
	return cause
}

// hasApplied reports whether the cluster has the copy, and all whole transactions in the first bytes of the spool.
func (s *stream) hasApplied(bytes int64) bool {
	_, start := s.link()
	return s.handled.Load() >= bytes || s.gauge.read(time.Now()).applied > start.Offset+bytes
}

// copyAgainError says why the stream cannot be continued, although a new copy may succeed.
type copyAgainError struct {
	error
	recurs bool // the same is likely to happen to that copy
}

// receive fills the spool, and connects again whenever the link fails. link may be nil at first.
func (s *stream) receive(ctx context.Context, link *remote.Link) (err error) {
	for tries, said := 0, ""; ; tries++ {
		if link != nil {
			if said != "" {
				s.im.note("Continuing with %v", s.slots)
			}
			began := time.Now()
			if err, said = s.pump(ctx, link), ""; time.Since(began) > ackEvery {
				tries = 0
			}
		}
		if isLasting(err) || ctx.Err() != nil {
			return err
		}
		if err != nil && said != err.Error() {
			said = err.Error()
			s.im.note("Waiting for %v: %s", s.slots, said)
		}
		if err := tick.Sleep(ctx, retryPauses.Wait(tries)); err != nil {
			return err
		}
		link, err = s.reconnect(ctx, tries)
	}
}

// isLasting reports whether it is of no use to wait for the source after an error.
func isLasting(err error) bool {
	var refusal *remote.Error
	if errors.As(err, &refusal) {
		return slices.Contains([]string{"NOAUTH", "WRONGPASS", "NOPERM"}, refusal.Code())
	}
	return errors.Is(err, errTemp) || errors.As(err, new(stuckError)) || errors.As(err, new(copyAgainError))
}

// pump fills the spool from a link until that fails. It acknowledges only what the cluster has, so that WAIT at the
// source stays true.
func (s *stream) pump(ctx context.Context, link *remote.Link) error {
	ctx, stop := context.WithCancel(ctx)
	var acking sync.WaitGroup
	defer acking.Wait()
	defer link.Close()
	defer stop()
	acking.Go(func() {
		every := time.NewTicker(ackEvery)
		defer every.Stop()
		for link.Ack(s.gauge.read(time.Now()).applied) == nil { // if it fails, reading does too
			select {
			case <-s.applied:
			case <-every.C:
			case <-ctx.Done():
				return
			}
		}
	})
	return link.ReadStream(ctx, s.spool)
}

// reconnect asks the present master for what follows the spool.
func (s *stream) reconnect(ctx context.Context, tries int) (link *remote.Link, err error) {
	server, start := s.link()
	m, err := dialMaster(ctx, s.findMaster(ctx, server, tries), s.slots)
	if err != nil {
		return nil, err
	}
	end := remote.Point{ID: start.ID, Offset: start.Offset + s.spool.size()}
	if err = m.canContinue(end); err == nil {
		link, err = m.conn.Sync(ctx, end, m.isValkey())
	}
	if err == nil && link.Full {
		err = m.overrun()
	}
	if err != nil {
		m.conn.Close()
		return nil, err
	}
	s.gauge.forget()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.server, s.peers, s.start.ID = m.server, m.peers, link.ID
	return link, nil
}

// canContinue fails if the master's stream does not lead through a point.
func (m *master) canContinue(p remote.Point) error {
	switch {
	case !m.knows(p.ID):
		return m.lostHistory()
	case p.ID != m.id() && p.Offset > m.forkOffset():
		why := fmt.Errorf("the new master %s lacks the end of the old one's stream", m.server.Addr)
		return copyAgainError{why, false}
	case p.Offset+1 < m.info.Int("repl_backlog_first_byte_offset"): // PSYNC would make it write a copy in vain
		return m.overrun()
	}
	return nil
}

func (m *master) overrun() error {
	return copyAgainError{fmt.Errorf("the backlog of %s (%s) no longer has the next commands: %s",
		m.server.Addr, bytesize.Text(m.backlog()), m.backlogAdvice()), true}
}

// mayReplace fails if a copy from the master must not replace the keys of a position, because the master may have lost
// its data. Then the cluster has the only copy, and that is not replaced without the operator.
//
// A server that has started from an old file has the ID of that as its earlier one, just as after a failover. But a
// replica has been running since before the position.
func (m *master) mayReplace(p position) error {
	started := m.at.source - 1000*(m.info.Int("uptime_in_seconds")-1) // at the latest
	if p.ID == m.id() || m.knows(p.ID) && started < p.Time {
		return nil
	}
	return m.lostHistory()
}

func (m *master) lostHistory() error {
	return stuck("%s has not got the history that was imported: it was restarted, or is another server, "+
		"or has been without replicas for too long", m.server.Addr)
}

// findMaster asks a node of a Redis Cluster who has the stream's slots: at each try another one.
func (s *stream) findMaster(ctx context.Context, last remote.Server, tries int) remote.Server {
	s.mu.Lock()
	peers := s.peers
	s.mu.Unlock()
	if len(peers) == 0 {
		return last
	}
	l, _ := layoutAt(ctx, last.At(peers[tries%len(peers)])) // if it fails, the last master may tell why
	for _, shard := range l.shards {
		if shard.slots.ranges() == s.slots.ranges() {
			return last.At(shard.addr)
		}
	}
	return last
}

// measure feeds the gauge. While the master is out of reach the lag grows, and receive says why.
func (s *stream) measure(ctx context.Context) error {
	for warned := false; ; {
		server, _ := s.link()
		m, err := dialMaster(ctx, server, s.slots)
		if err == nil {
			err = s.sampleFrom(ctx, m)
			m.conn.Close()
		}
		blocked := errors.Is(err, errFailsOverToImport) // The link stays up, so receive does not notice that.
		if blocked && !warned {
			s.im.note("WARNING: %v", err)
		}
		warned = blocked
		if isLasting(err) {
			return err
		}
		if err := tick.Sleep(ctx, sampleEvery); err != nil {
			return err
		}
	}
}

// sampleFrom takes samples as long as a master is that of the link.
func (s *stream) sampleFrom(ctx context.Context, m *master) (err error) {
	warned := false
	for i := 1; err == nil; i++ {
		if _, start := s.link(); !m.isMasterOf(start.ID) {
			return nil
		}
		s.gauge.add(m.at, m.backlog())
		s.rememberServers(m)
		if danger := m.checkBacklog(); danger != nil && !warned && !s.im.o.AcceptLoss {
			warned = true
			s.im.note("WARNING: %v", danger)
		}
		if err = tick.Sleep(ctx, sampleEvery); err == nil {
			err = m.ask(ctx)
		}
		if err == nil && i%roleSamples == 0 {
			err = m.checkRole(ctx)
		}
	}
	return err
}
