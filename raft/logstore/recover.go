package logstore

import (
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

// recover is the crash recovery of Open. It makes the log durable, replays it, and checks it against two side files:
// evidence says how far the log was synced, and votes has a second copy of terms and votes. If the log has lost synced
// frames (numbered batches of records), it is cut, and recover restores the votes. Then it opens the side files for writing
// and starts a new log file (segment). It runs before the store's goroutines start.
func (s *Store) recover() error {
	side, err := s.readSideFiles()
	if err != nil {
		return err
	}
	side.evidence.seq = max(side.evidence.seq, s.files.lastSyncedFrame())
	if err := s.files.rewriteUnsynced(side.evidence.seq); err != nil {
		return openError(s.options.Dir, err)
	}
	if err := s.replayAll(side); err != nil {
		return openError(s.options.Dir, err)
	}
	s.lost = s.lost || side.votes.lost
	if reason := side.cutReason(s.seq); reason != "" {
		if err := s.recoverCut(side, reason); err != nil {
			return err
		}
	}
	if s.lost {
		s.log.Error("no replica of this node can start", "reason", ErrVotesLost, "replicas", len(s.groups))
	}
	if err := s.openSideFiles(side); err != nil {
		return err
	}
	// Start a new segment: a torn frame may be left at the end of the last one.
	err = s.roll()
	if err == nil {
		err = s.files.active().sync()
	}
	if err != nil {
		return errors.Join(err, s.votes.close(), s.evidence.file.close())
	}
	return nil
}

// openError wraps an error that prevents opening the log. The result is a *DamagedError, unless a newer version wrote
// the log or the operating system refused the operation.
func openError(dir string, err error) error {
	if errors.Is(err, raft.ErrNewerVersion) || disk.IsOSRefusal(err) {
		return fmt.Errorf("open log in %s: %w", dir, err)
	}
	return &DamagedError{Dir: dir, Err: err}
}

// sideFiles holds the contents of the evidence file and the votes file, as read by Open.
type sideFiles struct {
	evidence        evidence
	evidenceCounter uint64
	evidenceFound   bool
	votes           votesState
	votesDamage     error
}

func (s *Store) sidePath(name string) string { return s.options.FS.PathJoin(s.options.Dir, name) }

func (s *Store) readSideFiles() (sideFiles, error) {
	var side sideFiles
	var err error
	side.evidence, side.evidenceCounter, side.evidenceFound, err = readEvidence(s.options.FS, s.sidePath("evidence"))
	if err != nil {
		return side, err
	}
	side.votes, side.votesDamage, err = readVotes(s.options.FS, s.sidePath("votes"))
	if err != nil {
		return side, err
	}
	if side.votesDamage == nil && side.votes.number < side.evidence.votes {
		side.votesDamage = fmt.Errorf("the votes file ends at record %d, but record %d was synced", side.votes.number, side.evidence.votes)
	}
	return side, nil
}

// cutReason checks a log that ends with frame number seq against the side files. It returns the reason to treat the log
// as cut, or "" if there is none.
func (side sideFiles) cutReason(seq uint64) string {
	switch {
	case seq < side.evidence.seq:
		return fmt.Sprintf("the log ends at frame %d, but frame %d was synced", seq, side.evidence.seq)
	case seq < side.votes.seq:
		return fmt.Sprintf("the log ends at frame %d, but the votes of frame %d were synced", seq, side.votes.seq)
	case seq > 0 && !side.evidenceFound:
		return fmt.Sprintf("the log ends at frame %d, and the evidence file is missing or damaged", seq)
	}
	return ""
}

// recoverCut handles a log that has lost its end. It marks every replica as suspect (it may lack entries that it has
// acknowledged), and gives it the latest term and vote from either the log or the votes file. If the votes file is damaged
// too, it marks the store as lost (see Store.Lost).
func (s *Store) recoverCut(side sideFiles, reason string) error {
	s.log.Error("the log was cut: all replicas are suspect", "reason", reason, "replicas", len(s.groups))
	if !s.hasIdentity {
		return fmt.Errorf("%w (%s)", ErrLogLost, reason)
	}
	s.cut = true
	s.seq = max(s.seq, side.evidence.seq, side.votes.seq)
	damage := side.votesDamage
	if damage == nil {
		damage = s.restoreVotes(side.votes)
	}
	if damage != nil {
		s.log.Error("the second copy of the votes is damaged", "reason", damage)
		s.lost = true
	}
	for _, g := range s.groups {
		g.record.Suspect = true
	}
	return nil
}

// restoreVotes updates replica records, terms and votes from the votes file.
func (s *Store) restoreVotes(votes votesState) error {
	for group, replica := range votes.highest {
		s.highest[group] = max(s.highest[group], replica)
	}
	for id := range s.groups {
		if _, exists := votes.replicas[id]; !exists {
			// The replica was removed, but the log has lost that record.
			s.forget(id)
		}
	}
	for id, replica := range votes.replicas {
		if err := s.restoreReplica(id, replica); err != nil {
			return err
		}
	}
	return nil
}

func (s *Store) restoreReplica(id raft.ReplicaKey, replica votesReplica) error {
	g := s.groups[id]
	if g == nil {
		first, err := raft.DecodeMembership(replica.firstMembership)
		if err != nil {
			return err
		}
		g = &group{id: id, record: Record{ID: id, First: first}}
		s.groups[id] = g
	}
	if replica.hardState == nil {
		return nil
	}
	hardState, err := decodeHardState(replica.hardState)
	if err != nil {
		return err
	}
	mayAddVote := hardState.Term == g.hardState.Term && g.hardState.Vote == 0
	if hardState.Term > g.hardState.Term || mayAddVote {
		g.hardState = hardState
	}
	return nil
}

// openSideFiles writes both side files again, from the current state of the log.
func (s *Store) openSideFiles(side sideFiles) error {
	state := newVotesState()
	state.number = max(side.votes.number, side.evidence.votes)
	state.seq = s.seq
	state.lost = s.lost
	for group, replica := range s.highest {
		state.highest[group] = replica
	}
	for id, g := range s.groups {
		replica := votesReplica{firstMembership: g.record.First.Encode()}
		if g.hardState != (raft.HardState{}) {
			replica.hardState = encodeHardState(g.hardState)
		}
		state.replicas[id] = replica
	}
	if side.votesDamage != nil && s.seq > 0 {
		s.log.Warn("the votes file was damaged; a new one is written from the log", "reason", side.votesDamage)
	}
	var err error
	s.votes, err = writeVotes(s.options.FS, s.sidePath("votes"), state)
	if err != nil {
		return err
	}
	current := evidence{seq: s.seq, votes: s.votes.state.number}
	file, err := writeEvidence(s.options.FS, s.sidePath("evidence"), side.evidenceCounter, current)
	if err != nil {
		return errors.Join(err, s.votes.close())
	}
	s.evidence = newEvidenceWriter(file, s.options.EvidenceEvery, current, s.stop)
	return nil
}
