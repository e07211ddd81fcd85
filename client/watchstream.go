package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/internal/routing"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// watchShard is the position of a watch in one shard. It is owned by the shard's stream, or by the watchPlacer while
// there is no stream.
type watchShard struct {
	id shardmap.ShardID
	// start is where the next stream begins: at the present (WatchFrom_NOW), with a snapshot of the keys (STATE), or after
	// the field version (AFTER). NOW becomes AFTER when the stream begins, and STATE does when the snapshot is complete. A
	// shard returns to STATE if the node no longer has its changes.
	start flotillav1.WatchFrom_Start
	// version is the last version that was queued for Next, if start is WatchFrom_AFTER.
	version uint64
	// hasBegun is true once the current stream has begun to serve the shard.
	hasBegun bool
	begunAt  time.Time
	// tries counts the streams that have failed or returned the shard since the shard last made progress.
	tries int
	// otherClusterTries counts the consecutive streams that reached a node of another cluster.
	otherClusterTries int
	retryAt           time.Time

	// continuous is true if WatchNames has queued an EventComplete, and no EventReset since.
	continuous bool
	// held buffers events that were received, but whose transactions are not complete yet. The field version already
	// covers them. Only a Mirror holds events back. They are kept if the shard changes streams.
	held []Event
}

// shardReturn is the message with which a stream hands shards back to the watchPlacer, which puts them into new
// streams.
type shardReturn struct {
	stream *watchStream
	shards []*watchShard
	// needsBackoff is true if the next stream should start after a backoff.
	needsBackoff bool
	// stopped is true if the watchPlacer stopped the stream, so nothing has failed.
	stopped bool
	// streamEnded is true if the stream has ended.
	streamEnded bool
}

// watchPlacer puts the shards of a watch into streams: one stream for each group that owns some.
type watchPlacer struct {
	*Watcher
	// idle lists the shards that have no stream.
	idle    []*watchShard
	streams map[*watchStream]struct{}
}

// run keeps every shard in a stream until the watch ends. Then it waits for the streams.
func (p *watchPlacer) run(shards []*watchShard) {
	p.idle = shards
	timer := time.NewTimer(0)
	defer timer.Stop()
	for p.ctx.Err() == nil {
		if next := p.startStreams(); next > 0 {
			timer.Reset(next)
		}
		select {
		case <-timer.C:
		case returned := <-p.returnedShards:
			p.takeBack(returned)
		case <-p.ctx.Done():
		}
	}
	for len(p.streams) > 0 {
		p.takeBack(<-p.returnedShards)
	}
}

func (p *watchPlacer) takeBack(returned shardReturn) {
	if returned.streamEnded {
		delete(p.streams, returned.stream)
	}
	now := time.Now()
	tries := 0
	for _, s := range returned.shards {
		if s.hasBegun && s.start == flotillav1.WatchFrom_AFTER && now.Sub(s.begunAt) > watchStableAfter {
			s.tries = 0
		}
		tries = max(tries, s.tries)
		s.hasBegun = false
		s.retryAt = now
	}
	p.idle = append(p.idle, returned.shards...)
	if returned.stopped {
		return
	}
	// All shards wait equally long, so that they share the next stream.
	var wait time.Duration
	if returned.needsBackoff || tries > 1 {
		wait = p.backoff(tries)
	}
	for _, s := range returned.shards {
		s.retryAt = now.Add(wait)
		s.tries++
	}
}

// backoff returns an exponential backoff, which jitter reduces by up to half.
func (p *watchPlacer) backoff(tries int) time.Duration {
	return backoff.Backoff{First: watchBackoffMin, Max: watchBackoffMax}.Jittered(tries, p.client.options.Rand())
}

// startStreams starts streams for idle shards. If a group already has a stream, that stream is stopped, so that the
// next one covers all its shards. The result is the delay until the next call, or 0 if none is needed before a stream
// returns shards.
func (p *watchPlacer) startStreams() (nextDelay time.Duration) {
	now := time.Now()
	byGroup := make(map[raft.GroupID][]*watchShard)
	var groups []raft.GroupID
	stillIdle := p.idle[:0]
	postpone := func(s *watchShard, d time.Duration) {
		stillIdle = append(stillIdle, s)
		if nextDelay == 0 || d < nextDelay {
			nextDelay = d
		}
	}
	owners := p.owners()
	for i, s := range p.idle {
		if d := s.retryAt.Sub(now); d > 0 {
			postpone(s, d)
			continue
		}
		group := owners[i]
		if group == 0 {
			postpone(s, watchMapPeriod)
			continue
		}
		if byGroup[group] == nil {
			groups = append(groups, group)
		}
		byGroup[group] = append(byGroup[group], s)
	}
	for _, group := range groups {
		if s := p.streamOf(group); s != nil {
			s.stop()
			stillIdle = append(stillIdle, byGroup[group]...)
			continue
		}
		p.open(group, byGroup[group])
	}
	clear(p.idle[len(stillIdle):])
	p.idle = stillIdle
	return nextDelay
}

// owners returns the group of each idle shard.
func (p *watchPlacer) owners() []raft.GroupID {
	groups := make([]raft.GroupID, len(p.idle))
	p.client.step(func(r *routing.Router, _ time.Time) {
		for i, s := range p.idle {
			groups[i] = r.Owner(s.id)
		}
	})
	return groups
}

func (p *watchPlacer) streamOf(group raft.GroupID) *watchStream {
	for s := range p.streams {
		if s.group == group {
			return s
		}
	}
	return nil
}

func (p *watchPlacer) open(group raft.GroupID, shards []*watchShard) {
	s := &watchStream{watcher: p.Watcher, group: group, shards: make(map[shardmap.ShardID]*watchShard, len(shards))}
	for _, sh := range shards {
		s.shards[sh.id] = sh
	}
	s.ctx, s.stop = context.WithCancel(p.ctx)
	p.streams[s] = struct{}{}
	go s.run()
}

// watchStream is a stream from a group's leader, with the goroutine that reads it.
type watchStream struct {
	watcher *Watcher
	group   raft.GroupID
	shards  map[shardmap.ShardID]*watchShard
	ctx     context.Context
	stop    context.CancelFunc
	// silent is true if the node sent nothing for too long.
	silent atomic.Bool
	// served is true once the node has begun to serve any shard.
	served bool

	// heldShards lists the shards that may have held events, perhaps more than once.
	heldShards []shardmap.ShardID
	// confirmedAt is the time in the last confirmation.
	confirmedAt time.Time
	// confirmedShards has the shards of the last confirmation. It is nil if they may have changed since.
	confirmedShards *shardSet
}

// run reads the stream until it ends, and returns the shards.
func (s *watchStream) run() {
	needsBackoff, stopped := s.read()
	s.stop()
	returned := shardReturn{stream: s, needsBackoff: needsBackoff, stopped: stopped, streamEnded: true}
	for _, sh := range s.shards {
		returned.shards = append(returned.shards, sh)
		if s.watcher.spec.namesOnly && !stopped {
			s.reportInterruption(sh)
		}
		if s.watcher.spec.endsIfBusy && !stopped && !sh.hasBegun && (s.silent.Load() || sh.tries >= retriesBeforePolling) {
			s.watcher.fail(errNoWatch)
		}
	}
	s.watcher.returnedShards <- returned
}

// read reads the stream until it ends. needsBackoff is true if the next stream should back off, because no better node is
// known. stopped is true if the watchPlacer ended the stream.
func (s *watchStream) read() (needsBackoff, stopped bool) {
	w := s.watcher
	leader := w.leaderOf(s)
	if leader.Addr == "" {
		return true, false
	}
	target := Target{Node: leader.Node, Addr: leader.Addr}
	if m := w.client.Map(); m != nil {
		target.ClusterID = m.ClusterID
	}
	conn, err := w.client.watchConns.acquire(w.client.watchDialer, target)
	if err != nil {
		s.recordFailure(target, nil, err)
		s.reportEnd(leader, &flotillav1.WatchResponse{Code: flotillav1.Code_UNAVAILABLE})
		return true, false
	}
	lastMessage, err := s.receive(conn, target)
	if silent := s.silent.Load(); !silent && (lastMessage != nil || s.ctx.Err() != nil) {
		w.client.watchConns.releaseHealthy(conn)
	} else {
		w.client.watchConns.release(conn, silent)
	}
	s.recordFailure(target, lastMessage, err)
	switch {
	case s.ctx.Err() != nil && !s.silent.Load():
		return false, true
	case lastMessage.GetCode() == flotillav1.Code_BUSY && w.spec.endsIfBusy:
		w.fail(errNoWatch)
		return true, false
	case errors.Is(err, errQueueFull) || errors.Is(err, errStringNotRead):
		return true, false
	case errors.Is(err, ErrInternal) || errors.Is(err, ErrInvalid) || errors.Is(err, ErrDenied) || s.recordOtherCluster(errors.Is(err, ErrOtherCluster)):
		w.fail(err)
		return true, false
	}
	return s.reportEnd(leader, lastMessage), false
}

// otherClusterTriesMax is how many streams in a row may reach a node of another cluster before the watch
// fails. A few such streams are harmless: if another cluster's node has taken over an address, streams
// reach it until the next map arrives.
const otherClusterTriesMax = 10

// recordOtherCluster records whether this stream met a node of another cluster. It returns true if that
// has happened too often to all shards.
func (s *watchStream) recordOtherCluster(isOtherCluster bool) (shouldFail bool) {
	shouldFail = isOtherCluster
	for _, sh := range s.shards {
		if !isOtherCluster {
			sh.otherClusterTries = 0
			continue
		}
		sh.otherClusterTries++
		shouldFail = shouldFail && sh.otherClusterTries >= otherClusterTriesMax
	}
	return shouldFail
}

// recordFailure records how the stream ended, or why a shard must wait, for the error of a watch that cannot begin.
func (s *watchStream) recordFailure(target Target, lastMessage *flotillav1.WatchResponse, err error) {
	reason := ""
	switch {
	case lastMessage.GetMessage() != "":
		reason = lastMessage.GetMessage()
	case lastMessage != nil:
		reason = lastMessage.GetCode().String()
	case s.ctx.Err() != nil && !s.silent.Load(), err == nil:
		return
	case s.silent.Load():
		reason = "no answer"
	default:
		reason = err.Error()
	}
	w := s.watcher
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lastFailure = fmt.Sprintf(": node %d at %s: %s", target.Node, target.Addr, reason)
}

// reportEnd tells the router how the stream ended. It returns whether to wait before the next one.
func (s *watchStream) reportEnd(target routing.Target, lastMessage *flotillav1.WatchResponse) (needsBackoff bool) {
	if len(s.shards) == 0 {
		// All shards have already been returned individually.
		return false
	}
	code := lastMessage.GetCode()
	s.watcher.client.step(func(r *routing.Router, _ time.Time) {
		r.WatchEnded(s.group, target, code, raft.NodeID(lastMessage.GetLeaderNode()), lastMessage.GetLeaderAddr())
	})
	return code != flotillav1.Code_NOT_LEADER || lastMessage.GetLeaderNode() == 0
}

// receive processes messages until the stream ends. lastMessage is the message that says why, if there
// is one.
func (s *watchStream) receive(conn *watchConn, target Target) (lastMessage *flotillav1.WatchResponse, err error) {
	silence := conn.newSilenceTimer(func() {
		s.silent.Store(true)
		s.stop()
	})
	defer silence.stop()
	stream, err := flotillav1.NewKVClient(conn.channel).Watch(s.ctx, s.request(target))
	for err == nil {
		silence.start()
		var response *flotillav1.WatchResponse
		response, err = stream.Recv()
		if err != nil {
			break
		}
		// Stop the timer, because the code below may block until Next is called.
		silence.stop()
		switch response.GetCode() {
		case flotillav1.Code_OK:
			if response.GetMessage() != "" {
				s.recordFailure(target, response, nil)
			}
		case flotillav1.Code_INVALID:
			return response, invalidOrDenied(refusals.OfResponse(response.Refusal, response.Message), response.Message)
		case flotillav1.Code_INTERNAL:
			return response, fmt.Errorf("%w: %w: %s", ErrInternal, errWatchGap, response.GetMessage())
		default:
			return response, nil
		}
		if len(response.GetParts()) > 0 {
			// The router must know the group's logical clock, so that later requests are ordered after these events.
			s.watcher.client.step(func(r *routing.Router, _ time.Time) { r.Learn(response.GetMoment()) })
		}
		upToDateAt := time.Now().Add(-time.Duration(response.GetLagMs()) * time.Millisecond)
		if err := s.handleParts(target, response.GetParts()); err != nil {
			return nil, err
		}
		if s.watcher.spec.forMirror && !response.GetUnfinished() {
			err = s.releaseEvents(upToDateAt)
		}
	}
	// Only these gRPC codes can end the watch. Others, even Internal, may come from the connection instead of the node.
	switch status.Code(err) {
	case codes.PermissionDenied:
		err = invalidOrDenied(refusals.Denied, status.Convert(err).Message())
	case codes.FailedPrecondition:
		err = fmt.Errorf("%w: %w", ErrOtherCluster, err)
	}
	return nil, err
}

func (s *watchStream) request(target Target) *flotillav1.WatchRequest {
	q := &flotillav1.WatchRequest{ClusterId: target.ClusterID, Group: uint64(s.group), Key: s.watcher.spec.key, Prefix: s.watcher.spec.prefix, Names: s.watcher.spec.namesOnly}
	backing := make([]flotillav1.WatchFrom, len(s.shards))
	q.Shards = make([]*flotillav1.WatchFrom, 0, len(backing))
	for _, sh := range s.shards {
		from := &backing[len(q.Shards)]
		from.Shard = uint64(sh.id)
		from.Start = sh.start
		from.Version = sh.version
		q.Shards = append(q.Shards, from)
	}
	return q
}

func (s *watchStream) handleParts(target Target, parts []*flotillav1.WatchPart) (err error) {
	for len(parts) > 0 && err == nil {
		if s.loadsEmptyShard(parts) {
			parts, err = s.loadEmptyShards(target, parts)
		} else {
			parts, err = parts[1:], s.handlePart(target, parts[0])
		}
	}
	return err
}

// handlePart processes the part of a message about one shard.
func (s *watchStream) handlePart(target Target, p *flotillav1.WatchPart) error {
	sh := s.shards[shardmap.ShardID(p.GetShard())]
	if sh == nil {
		return fmt.Errorf("%w: the node sent events of shard %d, which is not in this watch", ErrInternal, p.GetShard())
	}
	if p.GetKind() != flotillav1.WatchPart_CHANGES {
		s.confirmedShards = nil
	}
	switch p.GetKind() {
	case flotillav1.WatchPart_BEGIN:
		return s.startShard(target, sh, p.GetVersion())
	case flotillav1.WatchPart_CHANGES:
		return s.handleChanges(sh, p)
	case flotillav1.WatchPart_STATE, flotillav1.WatchPart_STATE_END:
		return s.handleState(sh, p)
	case flotillav1.WatchPart_MOVED:
		if sh.hasBegun && sh.start == flotillav1.WatchFrom_AFTER && p.GetVersion() != sh.version {
			return s.gapError(sh, p.GetVersion())
		}
		s.watcher.client.step(func(r *routing.Router, _ time.Time) { r.WatchMoved(sh.id, s.group, raft.GroupID(p.GetGroup())) })
		if s.watcher.spec.namesOnly && !sh.hasBegun {
			// Report an interruption, because it may be long before any group serves the shard.
			s.reportInterruption(sh)
		}
		s.giveBack(sh, false /* needsBackoff */)
		return nil
	case flotillav1.WatchPart_COMPACTED:
		sh.start = flotillav1.WatchFrom_STATE
		if s.watcher.spec.namesOnly {
			sh.start = flotillav1.WatchFrom_NOW
			s.reportInterruption(sh)
		}
		s.giveBack(sh, true /* needsBackoff */)
		return nil
	}
	return fmt.Errorf("%w: unknown kind of message in a watch: %v", ErrInternal, p.GetKind())
}

func (s *watchStream) gapError(sh *watchShard, version uint64) error {
	return fmt.Errorf("%w: %w: shard %d continues after version %d, but the last version received is %d", ErrInternal, errWatchGap, sh.id, version, sh.version)
}

// giveBack returns one shard. The stream continues with the others.
func (s *watchStream) giveBack(sh *watchShard, needsBackoff bool) {
	delete(s.shards, sh.id)
	select {
	case s.watcher.returnedShards <- shardReturn{stream: s, shards: []*watchShard{sh}, needsBackoff: needsBackoff}:
	case <-s.watcher.ctx.Done():
	}
}

// noteBegun records that the node has begun to serve a shard.
func (s *watchStream) noteBegun(target Target, sh *watchShard, now time.Time) {
	if !s.served {
		s.served = true
		s.watcher.client.step(func(r *routing.Router, _ time.Time) {
			r.Watching(s.group, routing.Target{Node: target.Node, Addr: target.Addr})
		})
	}
	sh.hasBegun = true
	sh.begunAt = now
}

func (s *watchStream) startShard(target Target, sh *watchShard, version uint64) error {
	if sh.hasBegun {
		return s.gapError(sh, version)
	}
	s.noteBegun(target, sh, time.Now())
	switch sh.start {
	case flotillav1.WatchFrom_NOW:
		sh.start, sh.version = flotillav1.WatchFrom_AFTER, version
		if !s.watcher.spec.namesOnly {
			s.watcher.recordBegin(sh.id, version)
		}
	case flotillav1.WatchFrom_STATE:
		sh.version = version
		sh.held = nil
		return s.push(sh, []Event{{Kind: EventReset, Shard: int(sh.id), Version: version}}, true /* isLoading */)
	default:
		if version != sh.version {
			return s.gapError(sh, version)
		}
		s.holdEvents(sh, nil) // An earlier stream may have left held events, which this one must release.
	}
	if s.watcher.spec.namesOnly {
		s.reportResumption(sh)
	}
	return nil
}

// handleChanges queues the events after the shard's version. Earlier ones are duplicates.
func (s *watchStream) handleChanges(sh *watchShard, p *flotillav1.WatchPart) error {
	if !sh.hasBegun || sh.start != flotillav1.WatchFrom_AFTER || p.GetAfter() > sh.version {
		return s.gapError(sh, p.GetAfter())
	}
	versionBefore := sh.version
	var events []Event
	for _, wireEvent := range p.GetEvents() {
		if wireEvent.GetVersion() <= sh.version {
			continue
		}
		e, err := eventOf(sh.id, wireEvent)
		if err != nil {
			return err
		}
		if wireEvent.GetType() == largestring.Type {
			version, err := s.readString(&e)
			if err == nil && version != e.Version {
				// The event's value has been overwritten, so the shard's keys must be loaded again.
				sh.start = flotillav1.WatchFrom_STATE
				err = errStringNotRead
			}
			if err != nil {
				sh.version = versionBefore
				return err
			}
		}
		events = append(events, e)
		sh.version = e.Version
	}
	sh.version = max(sh.version, p.GetVersion())
	if s.watcher.spec.forMirror {
		s.holdEvents(sh, events)
	} else if err := s.push(sh, events, false /* isLoading */); err != nil {
		sh.version = versionBefore
		return err
	}
	sh.tries = 0
	return nil
}

// handleState queues the current keys, as of the version at which the shard began.
func (s *watchStream) handleState(sh *watchShard, p *flotillav1.WatchPart) error {
	if !sh.hasBegun || sh.start != flotillav1.WatchFrom_STATE || p.GetVersion() != sh.version {
		return s.gapError(sh, p.GetVersion())
	}
	var events []Event
	for _, wireEvent := range p.GetEvents() {
		e, err := eventOf(sh.id, wireEvent)
		if err != nil {
			return err
		}
		if wireEvent.GetType() == largestring.Type {
			version, err := s.readString(&e)
			if err != nil {
				return err
			}
			if version == 0 {
				// The string was deleted or replaced, which a later event will report.
				continue
			}
		}
		events = append(events, e)
	}
	if p.GetKind() == flotillav1.WatchPart_STATE {
		return s.push(sh, events, true /* isLoading */)
	}
	if err := s.push(sh, events, true /* isLoading */); err != nil {
		return err
	}
	if err := s.push(sh, []Event{{Kind: EventComplete, Shard: int(sh.id), Version: sh.version}}, false /* isLoading */); err != nil {
		return err
	}
	sh.start = flotillav1.WatchFrom_AFTER
	sh.tries = 0
	return nil
}

// readString fetches the value for an event whose string is too large for a watch to send. It returns the key's current
// version, or 0 if the key no longer holds a string.
func (s *watchStream) readString(e *Event) (version uint64, err error) {
	result, err := s.watcher.client.doChecked(s.ctx, "get", e.Key, readRequest(nil, getOp([]byte(e.Key))))
	switch {
	case errors.Is(err, ErrNotFound) || errors.Is(err, ErrWrongType):
		return 0, nil
	case err != nil:
		// Do not wrap the cause. An error such as ErrDenied would end the watch, but the next stream should try again.
		return 0, fmt.Errorf("%w: %v", errStringNotRead, err)
	}
	e.Value = nonNil(result.GetValue())
	return result.GetVersion(), nil
}

var errStringNotRead = errors.New("a large string has changed or could not be read")

var errWatchGap = errors.New("changes are missing")

var errQueueFull = errors.New("the queue is full before the watch is ready")

// push queues events for Next, and blocks if the queue is full. Before Watch has returned, nothing drains the queue. So
// in that case a full queue ends the stream, and another stream begins later.
func (s *watchStream) push(sh *watchShard, events []Event, isLoading bool) error {
	return s.queue(watchItem{shard: sh.id, events: events, lastVersion: sh.version, isLoading: isLoading})
}

func (s *watchStream) queue(item watchItem) error {
	w := s.watcher
	select {
	case w.items <- item:
		return nil
	default:
	}
	select {
	case <-w.ready:
	default:
		return errQueueFull
	}
	select {
	case w.items <- item:
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

// leaderOf returns the node to watch a stream's group at.
func (w *Watcher) leaderOf(s *watchStream) (leader routing.Target) {
	w.client.step(func(r *routing.Router, now time.Time) { leader = r.Leader(now, s.group) })
	return leader
}
