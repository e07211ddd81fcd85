package shardkv

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
)

// moveDrivers holds the importers of the groups that this node leads. An importer decides the steps of one move into a
// group.
type moveDrivers struct {
	mu        sync.Mutex // mu guards the fields below.
	importers *moves.Importers
	// grants has the moves that pull from this node with a credit.
	grants moves.Grants
	// groups holds the groups with imports, or with requests that wait for an import.
	groups map[raft.GroupID]*group
	// wake signals that there may be work.
	wake chan struct{}
}

func newMoveDrivers() *moveDrivers {
	return &moveDrivers{importers: moves.NewImporters(), groups: make(map[raft.GroupID]*group), wake: make(chan struct{}, 1)}
}

// add makes driveMoves check a group soon, and then for as long as it has imports.
func (m *moveDrivers) add(g *group) {
	m.mu.Lock()
	m.groups[g.id] = g
	m.mu.Unlock()
	wakeup.Send(m.wake)
}

// noteProgress makes driveMoves check a group in which a move has made progress. It ignores groups that only export.
// They have nothing to drive, and would wake driveMoves with each write, which counts as progress.
func (m *moveDrivers) noteProgress(g *group) {
	m.mu.Lock()
	isListed := m.groups[g.id] == g
	m.mu.Unlock()
	if isListed || len(g.machine.currentMoves().Imports) > 0 {
		m.add(g)
	}
}

// movingGroups returns the groups with imports or waiting requests, in ascending order. It
// drops all other groups, which are added again if they get an import or a request.
func (s *Server) movingGroups() []*group {
	s.drivers.mu.Lock()
	defer s.drivers.mu.Unlock()
	maps.DeleteFunc(s.drivers.groups, func(id raft.GroupID, g *group) bool {
		isIdle := len(g.machine.currentMoves().Imports) == 0 && !g.hasMoves()
		return isIdle || s.group(id) != g
	})
	return slices.SortedFunc(maps.Values(s.drivers.groups), func(a, b *group) int { return cmp.Compare(a.id, b.id) })
}

// hasMoves reports whether the group's leader.Group has work that concerns a moving shard.
func (g *group) hasMoves() (hasMoves bool) {
	g.inspect(func(l *leader.Group) { hasMoves = l.HasMoves() })
	return hasMoves
}

// moveCheckInterval is how often imports are checked if nothing happens.
const moveCheckInterval = 100 * time.Millisecond

// driveMoves drives all imports until ctx ends.
func (s *Server) driveMoves(ctx context.Context) {
	timer := time.NewTimer(moveCheckInterval)
	defer timer.Stop()
	for {
		wait := s.driveOnce(time.Now())
		if wait == 0 {
			wait = time.Hour // The loop is woken when there is work.
		}
		timer.Reset(wait)
		select {
		case <-ctx.Done():
			return
		case <-s.drivers.wake:
		case <-timer.C:
		}
	}
}

// driveOnce advances each import as far as it can. It returns the time until the next call,
// or 0 if no call is needed before the next event.
func (s *Server) driveOnce(now time.Time) (wait time.Duration) {
	host := s.host.Load()
	if host == nil || s.options.Pull == nil || s.ctx.Err() != nil {
		return 0
	}
	ledImports := make(map[moves.ImportID]bool)
	for _, g := range s.movingGroups() {
		if g.hasMoves() {
			g.step(leader.MovesChecked{})
			g.inspect(func(l *leader.Group) { wait = sooner(wait, l.NextMovesCheck()) })
		}
		imports := g.machine.currentMoves().Imports
		if len(imports) == 0 || !g.leads() {
			continue
		}
		wait = sooner(wait, moveCheckInterval)
		if g.isBelowServing() {
			continue
		}
		for i := range imports {
			id := moves.ImportID{Group: g.id, Shard: imports[i].Shard, Move: imports[i].Record.Migration}
			ledImports[id] = true
			wait = sooner(wait, s.driveImport(host, g, id, now))
		}
	}
	s.drivers.mu.Lock()
	defer s.drivers.mu.Unlock()
	s.drivers.importers.RetainOnly(ledImports)
	return wait
}

// sooner returns the shorter of two waits. A wait of 0 means forever.
func sooner(a, b time.Duration) time.Duration {
	if a == 0 || (b != 0 && b < a) {
		return b
	}
	return a
}

// driveImport carries out the importer's next action. It returns the time until the next
// call, or 0 if no call is needed before the next event.
func (s *Server) driveImport(host Host, g *group, id moves.ImportID, now time.Time) (wait time.Duration) {
	target := moves.Target{Level: g.machine.level.Load(), IsTimeAhead: g.machine.isExpiringAheadOfClock(host.GroupClock(g.id))}
	if s.options.FullDisks != nil {
		target.FullDisks = s.options.FullDisks(g.id)
	}
	target.IsHeld = s.options.IsMoveHeld != nil && s.options.IsMoveHeld(uint64(id.Move))
	target.IsBusy = s.options.Pacer.IsBusy()
	target.IsBelowMinRate = s.movePace.isBelowMinRate()
	target.PageBytes = s.options.Limits.PageBytes
	target.PacedRate = s.movePace.rate(g.id)
	target.ResponseBytes = s.options.Gate.Share(responsesShare)
	s.drivers.mu.Lock()
	// Read the state under the lock, so that it includes each entry whose result the importer has seen.
	status, isImporting := g.machine.currentMoves().FindImport(id.Shard)
	if !isImporting || status.Record.Migration != id.Move {
		s.drivers.mu.Unlock()
		return 0
	}
	target.ImportStatus = &status
	importer := s.drivers.importers.Importer(id, s.options.Limits.ComparedPages)
	action := importer.Next(now, target)
	s.drivers.mu.Unlock()
	switch {
	case action.RaiseToLevel > 0:
		raiseLevel(host, g.id, action.RaiseToLevel, func(res multiraft.Result) {
			s.updateImporter(func(now time.Time) { importer.OnApplied(now, res.Err == nil) })
		})
	case action.Request != nil:
		action.Request.ClusterId = s.options.ClusterID()
		action.Request.ToGroup = uint64(g.id)
		action.Request.BytesMax = uint32(s.options.Limits.PageBytes)
		action.Request.Moment = g.machine.moment.Load()
		if action.Probe {
			moveLinks{s}.probe(host, importer, status.Source(), g.id)
		}
		s.options.Pull(action.Request, func(r *flotillav1.PullResponse) {
			s.updateImporter(func(now time.Time) { importer.OnResponse(now, action.Request, r) })
		})
		if action.Request.GetAhead() {
			return s.driveImport(host, g, id, now)
		}
	case action.Chunk != nil:
		chunk := action.Chunk
		host.ProposeUrgent(g.id, chunk.TakeCommand(), func(res multiraft.Result) {
			s.updateImporter(func(now time.Time) { importer.OnChunkApplied(now, chunk, tookEffect(res)) })
		})
		return s.driveImport(host, g, id, now)
	case action.Entries != nil:
		s.proposeImport(host, g, importer, action.Entries)
	case action.ReplicaComparisonRound > 0:
		g.recheckImport(importer, &status, action.ReplicaComparisonRound)
	case action.PageToCompare != nil:
		s.background.run(func() { verifier{g, id, importer}.comparePage(action.PageToCompare) })
	case action.CheckDigest:
		s.startScan(verifier{g, id, importer}.checkDigest, neverUrgent)
	}
	return action.Delay
}

// updateImporter passes a result to an importer.
func (s *Server) updateImporter(update func(now time.Time)) {
	s.drivers.mu.Lock()
	update(s.now())
	s.drivers.mu.Unlock()
	wakeup.Send(s.drivers.wake)
}

// SetCopyRate limits the combined copy rate of all moves into the groups that this node
// leads, including running moves. 0 means no limit.
func (s *Server) SetCopyRate(bytesPerSecond int64) {
	s.updateImporter(func(time.Time) { s.drivers.importers.SetRate(bytesPerSecond) })
}

// IsCopyRateLimiting reports whether moves have waited for the rate of SetCopyRate for a noticeable part of the last
// seconds.
func (s *Server) IsCopyRateLimiting() bool {
	s.drivers.mu.Lock()
	defer s.drivers.mu.Unlock()
	return s.drivers.importers.IsRateLimiting(s.now())
}

// proposeImport proposes entries of an import in order. If the last one is Activate, the writes that wait for the shard
// are proposed right after it.
func (s *Server) proposeImport(host Host, g *group, importer *moves.Importer, entries []*machine.MoveEntry) {
	last := entries[len(entries)-1]
	if last.Kind == machine.MoveActivate {
		g.step(leader.Activation{Shard: last.Shard, Stage: leader.ActivateBegins})
	}
	for _, c := range entries {
		host.ProposeUrgent(g.id, machine.EncodeCommand(c), func(res multiraft.Result) {
			if c.Kind == machine.MoveActivate {
				g.step(leader.Activation{Shard: c.Shard, Stage: leader.ActivateDecided})
				if arrived := s.options.ShardArrived; arrived != nil && tookEffect(res) {
					arrived(c.Shard, shardmap.Assignment{Group: g.id, Generation: shardmap.Generation(c.Generation + 1)})
				}
			}
			s.updateImporter(func(now time.Time) {
				pause, activated := importer.OnApplied(now, tookEffect(res))
				if activated {
					s.recordMovedShard(pause)
				}
			})
		})
	}
	if last.Kind == machine.MoveActivate {
		g.step(leader.Activation{Shard: last.Shard, Stage: leader.ActivateProposed})
	}
}

// tookEffect reports whether an entry was committed and not refused.
func tookEffect(res multiraft.Result) bool {
	a, ok := res.Value.(*machine.Answer)
	return res.Err == nil && ok && a.Refused == machine.CodeOK
}

// Import makes a group take over a shard, or cancels the move if the order asks for that
// and it is not too late. This node must lead the group. Afterwards any leader of the group
// continues the move. Repeating an order does no harm: a move that is under way continues,
// and one that is over stays as it is.
//
// The parameter number identifies the move and grows with every order that the config group gives to any group. done is
// called once, from any goroutine, with the state of the move.
func (s *Server) Import(id raft.GroupID, number uint64, order *flotillav1.ImportShard, done func(*flotillav1.MoveReport, error)) {
	host, g := s.host.Load(), s.group(id)
	if host == nil || g == nil {
		done(nil, multiraft.ErrNoGroup)
		return
	}
	c := &machine.MoveEntry{Kind: machine.MoveBeginImport, Shard: shardmap.ShardID(order.GetShard()), ID: machine.MigrationID(number), Generation: order.GetGeneration(), Attempt: 1, Peer: raft.GroupID(order.GetFromGroup())}
	if order.GetSourceLost() {
		s.drivers.mu.Lock()
		s.drivers.importers.MarkSourceLost(moves.ImportID{Group: id, Shard: c.Shard, Move: c.ID})
		s.drivers.mu.Unlock()
	}
	if order.GetForced() {
		s.updateImporter(func(time.Time) {
			s.drivers.importers.ForceFinish(moves.ImportID{Group: id, Shard: c.Shard, Move: c.ID})
		})
	}
	report, cancellable, err := s.moveReport(g, c)
	isAnswered := report != nil && !(order.GetCancel() && cancellable)
	if err != nil || isAnswered {
		done(report, err)
		return
	}
	if order.GetCancel() {
		c.Kind = machine.MoveCancelImport
		c.Attempt = max(1, report.GetAttempt())
	}
	host.ProposeUrgent(id, machine.EncodeCommand(c), func(res multiraft.Result) {
		if res.Err != nil {
			done(nil, res.Err)
			return
		}
		report, _, err := s.moveReport(g, c)
		if a, ok := res.Value.(*machine.Answer); report == nil && err == nil && ok && a.Refused != machine.CodeOK {
			err = errors.New(a.Message)
		}
		done(report, err)
	})
}

// moveReport returns the state of a move, as applied here. It is nil if the move has not begun.
func (s *Server) moveReport(g *group, c *machine.MoveEntry) (report *flotillav1.MoveReport, cancellable bool, err error) {
	view, err := g.replica.View()
	if err != nil {
		return nil, false, err
	}
	defer view.Close()
	record, err := machine.ReadShard(view, c.Shard)
	if err != nil || record.Migration < c.ID {
		return nil, false, err
	}
	status, isImporting := g.machine.currentMoves().FindImport(c.Shard)
	if isImporting && status.Record.Migration == c.ID && record.Migration == c.ID {
		return s.importReport(g, &status), status.Record.State == machine.ShardImporting && !status.Import.Cancelled, nil
	}
	report, err = moves.ReportEnded(c, &record)
	return report, false, err
}

func (s *Server) importReport(g *group, x *machine.ImportStatus) *flotillav1.MoveReport {
	s.drivers.mu.Lock()
	defer s.drivers.mu.Unlock()
	return s.drivers.importers.Report(g.id, x, s.now())
}

// MoveReports returns the states of the moves into a group that are under way.
func (s *Server) MoveReports(id raft.GroupID) []*flotillav1.MoveReport {
	g := s.group(id)
	if g == nil {
		return nil
	}
	var reports []*flotillav1.MoveReport
	for _, x := range g.machine.currentMoves().Imports {
		reports = append(reports, s.importReport(g, &x))
	}
	return reports
}

// Moving returns how many shards are moving into or out of a group, according to this node's replica.
func (s *Server) Moving(id raft.GroupID) int {
	g := s.group(id)
	if g == nil {
		return 0
	}
	moves := g.machine.currentMoves()
	return len(moves.Exports) + len(moves.Imports)
}

// errSettling means that entries were proposed, and that the order must be repeated to see the
// result.
var errSettling = errors.New("the group is adopting the shard table: ask again")

// Settle makes a group adopt the config group's shard table, after a recovery or a restore, and reports which shards
// the group has. This node must lead the group. The group drops copies of shards that others have served since.
//
// The parameter number identifies the config group's order. It is higher than that of every finished move. done is
// called once, from any goroutine.
func (s *Server) Settle(id raft.GroupID, number uint64, order *flotillav1.Settle, done func([]*flotillav1.ShardStatus, error)) {
	host, g := s.host.Load(), s.group(id)
	if host == nil || g == nil {
		done(nil, multiraft.ErrNoGroup)
		return
	}
	host.ReadIndex(id, multiraft.ReadOptions{}, func(_ raft.Index, err error) {
		if err != nil {
			done(nil, err)
			return
		}
		s.background.run(func() { adoptTable(host, g, machine.MigrationID(number), order, done) })
	})
}

func adoptTable(host Host, g *group, number machine.MigrationID, order *flotillav1.Settle, done func([]*flotillav1.ShardStatus, error)) {
	view, err := g.replica.View()
	if err != nil {
		done(nil, err)
		return
	}
	defer view.Close()
	holdings, err := moves.ReadHoldings(view)
	if err != nil {
		done(nil, err)
		return
	}
	entries := holdings.AdoptTable(g.id, number, order)
	if len(entries) == 0 {
		done(holdings.Statuses(g.id), nil)
		return
	}
	for i, c := range entries {
		host.ProposeUrgent(g.id, machine.EncodeCommand(c), func(res multiraft.Result) {
			if i == len(entries)-1 {
				done(nil, cmp.Or(res.Err, errSettling))
			}
		})
	}
}
