package machine

import (
	"cmp"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// Standby is the replication progress of one group in a standby cluster. A separate process feeds that cluster from the
// archive, the continuous backup of the source cluster, in numbered writes (rounds). Standby lets the cluster take over
// even if both the archive and that process are lost.
type Standby struct {
	// Source is the location of the archive.
	Source string
	// CoveredUntil is the time up to which the latest fully applied archive record covers the source's changes.
	CoveredUntil int64
	// ClearedRound is the latest round (Load.Round) in which a shard was cleared to be loaded again. It is 0 once the
	// shard is complete again.
	ClearedRound uint64
	// Finishing is true if a take-over has asked the process that follows the archive to finish without that archive.
	Finishing bool
}

// StandbyReport is a change of Standby; see flotillav1.StandbyReport. Reports may arrive twice, and in any order.
type StandbyReport struct {
	Source       string
	CoveredUntil int64
	// WrittenRound means that all shards that were cleared in this round or before are complete again.
	WrittenRound uint64
	Finish       bool
}

// tracksStandby reports whether the group maintains ClosedState.Standby.
func (m *Machine) tracksStandby() bool {
	return m.state.Closed.Reason == ForFollow && m.state.Level >= protocol.Level5
}

func (s *Standby) update(r StandbyReport) {
	s.Source = cmp.Or(r.Source, s.Source)
	s.CoveredUntil = max(s.CoveredUntil, r.CoveredUntil)
	s.Finishing = s.Finishing || r.Finish
	if r.WrittenRound >= s.ClearedRound {
		s.ClearedRound = 0
	}
}

// encode appends nothing for the zero value, so that records below level 5 keep their format.
func (s Standby) encode(e *encoder) {
	if s != (Standby{}) {
		e.bytes([]byte(s.Source))
		e.int(s.CoveredUntil)
		e.uint(s.ClearedRound)
		e.bool(s.Finishing)
	}
}

func decodeStandby(d *decoder) Standby {
	if len(d.b) == 0 {
		return Standby{}
	}
	return Standby{Source: string(d.bytes()), CoveredUntil: d.int(), ClearedRound: d.uint(), Finishing: d.bool()}
}

// encode appends nothing for the zero value, so that commands below level 5 keep their format.
func (r StandbyReport) encode(e *encoder) {
	if r != (StandbyReport{}) {
		e.bytes([]byte(r.Source))
		e.int(r.CoveredUntil)
		e.uint(r.WrittenRound)
		e.bool(r.Finish)
	}
}

func decodeStandbyReport(d *decoder) StandbyReport {
	if len(d.b) == 0 {
		return StandbyReport{}
	}
	return StandbyReport{Source: string(d.bytes()), CoveredUntil: d.int(), WrittenRound: d.uint(), Finish: d.bool()}
}
