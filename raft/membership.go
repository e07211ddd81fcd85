package raft

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// maxMembers limits each list of a membership. Groups have three or five voters,
// so a larger number means damaged data and is refused.
const maxMembers = 32

// The first byte of an encoded membership is its format version. Version 2 adds the fields Floor and Survivor, which
// only recovered groups have.
const (
	membershipVersion          = 1
	membershipVersionRecovered = 2
)

// Joint reports whether decisions need a majority of both Voters and Outgoing.
func (m *Membership) Joint() bool { return len(m.Outgoing) > 0 }

// IsVoter reports whether the replica counts in decisions.
func (m *Membership) IsVoter(id ReplicaID) bool {
	return containsReplica(m.Voters, id) || containsReplica(m.Outgoing, id)
}

// Member returns the member with this id, whichever list it is in.
func (m *Membership) Member(id ReplicaID) (Member, bool) {
	for _, list := range [...][]Member{m.Voters, m.Outgoing, m.Learners} {
		for _, x := range list {
			if x.Replica == id {
				return x, true
			}
		}
	}
	return Member{}, false
}

// All returns every member once, sorted by replica.
func (m *Membership) All() []Member {
	all := make([]Member, 0, len(m.Voters)+len(m.Outgoing)+len(m.Learners))
	for _, list := range [...][]Member{m.Voters, m.Outgoing, m.Learners} {
		for _, x := range list {
			if !containsReplica(all, x.Replica) {
				all = append(all, x)
			}
		}
	}
	sortMembers(all)
	return all
}

// isLost reports whether the group was recovered without this replica, which must therefore be ignored.
func (m *Membership) isLost(id ReplicaID) bool { return id < m.Floor && id != m.Survivor }

// hasQuorum reports whether the replicas that agree form a quorum. The given
// function says whether a replica agrees.
func (m *Membership) hasQuorum(agrees func(ReplicaID) bool) bool {
	return hasMajority(m.Voters, agrees) && (len(m.Outgoing) == 0 || hasMajority(m.Outgoing, agrees))
}

// quorumValue returns the highest value that a quorum has reached. The function valueOf returns each voter's value.
func (m *Membership) quorumValue(valueOf func(ReplicaID) uint64) uint64 {
	v := majorityValue(m.Voters, valueOf)
	if len(m.Outgoing) > 0 {
		v = min(v, majorityValue(m.Outgoing, valueOf))
	}
	return v
}

func hasMajority(list []Member, agrees func(ReplicaID) bool) bool {
	n := 0
	for _, x := range list {
		if agrees(x.Replica) {
			n++
		}
	}
	return n > len(list)/2
}

func majorityValue(list []Member, valueOf func(ReplicaID) uint64) uint64 {
	if len(list) == 0 {
		return 0
	}
	var sorted [maxMembers]uint64
	n := 0
	for _, x := range list {
		v, i := valueOf(x.Replica), n
		for ; i > 0 && sorted[i-1] < v; i-- {
			sorted[i] = sorted[i-1]
		}
		sorted[i] = v
		n++
	}
	// The values are in descending order, so n/2+1 voters have reached at least this one.
	return sorted[n/2]
}

func containsReplica(list []Member, id ReplicaID) bool {
	for _, x := range list {
		if x.Replica == id {
			return true
		}
	}
	return false
}

func sortMembers(list []Member) {
	for i := range list {
		for j := i; j > 0 && list[j].Replica < list[j-1].Replica; j-- {
			list[j], list[j-1] = list[j-1], list[j]
		}
	}
}

// sameReplicas reports whether two sorted lists contain the same replicas.
func sameReplicas(a, b []Member) bool {
	if len(a) != len(b) {
		return false
	}
	for i := range a {
		if a[i].Replica != b[i].Replica {
			return false
		}
	}
	return true
}

// validate refuses unsorted or overlong lists, an id of 0, a replica on two
// nodes, a replica that is both voter and learner, and a membership without
// voters.
func (m *Membership) validate() error {
	if m.Epoch == 0 {
		if len(m.Voters)+len(m.Outgoing)+len(m.Learners) > 0 {
			return errors.New("epoch 0 with members")
		}
		return nil
	}
	if len(m.Voters) == 0 {
		return errors.New("no voters")
	}
	for _, list := range [...][]Member{m.Voters, m.Outgoing, m.Learners} {
		if len(list) > maxMembers {
			return fmt.Errorf("%d members in one list, at most %d", len(list), maxMembers)
		}
		for i, x := range list {
			if x.Replica == 0 || x.Node == 0 {
				return fmt.Errorf("replica %d on node %d: ids start at 1", x.Replica, x.Node)
			}
			if i > 0 && list[i-1].Replica >= x.Replica {
				return fmt.Errorf("the list is not sorted at replica %d", x.Replica)
			}
			if first, _ := m.Member(x.Replica); first.Node != x.Node {
				return fmt.Errorf("replica %d is on node %d and on node %d", x.Replica, first.Node, x.Node)
			}
		}
	}
	for _, x := range m.Learners {
		if containsReplica(m.Voters, x.Replica) {
			return fmt.Errorf("replica %d is both voter and learner", x.Replica)
		}
	}
	return nil
}

// Encode returns the data of a membership entry:
//
//	version    1 byte: 1, or 2 if the group was recovered
//	epoch      uvarint
//	voters     list
//	outgoing   list
//	learners   list
//	floor      uvarint, only in version 2
//	survivor   uvarint, only in version 2
//
// A list is its length as a uvarint, followed by replica and node of each member
// as uvarints.
func (m *Membership) Encode() []byte { return m.AppendTo(nil) }

// AppendTo appends the encoded membership to b.
func (m *Membership) AppendTo(b []byte) []byte {
	b = slices.Grow(b, 16+8*(len(m.Voters)+len(m.Outgoing)+len(m.Learners)))
	version := byte(membershipVersion)
	if m.Floor > 0 {
		version = membershipVersionRecovered
	}
	b = append(b, version)
	b = binary.AppendUvarint(b, m.Epoch)
	for _, list := range [...][]Member{m.Voters, m.Outgoing, m.Learners} {
		b = binary.AppendUvarint(b, uint64(len(list)))
		for _, x := range list {
			b = binary.AppendUvarint(b, uint64(x.Replica))
			b = binary.AppendUvarint(b, uint64(x.Node))
		}
	}
	if m.Floor > 0 {
		b = binary.AppendUvarint(b, uint64(m.Floor))
		b = binary.AppendUvarint(b, uint64(m.Survivor))
	}
	return b
}

// DecodeMembership decodes what Encode returned. Anything else is an error,
// including extra bytes at the end.
func DecodeMembership(b []byte) (Membership, error) {
	d := membershipDecoder{rest: b}
	version := d.byte()
	if version != membershipVersion && version != membershipVersionRecovered && !d.failed {
		return Membership{}, fmt.Errorf("raft: membership %w: it has version %d, this program knows %d and %d", ErrNewerVersion, version, membershipVersion, membershipVersionRecovered)
	}
	m := Membership{Epoch: d.uvarint()}
	m.Voters = d.members()
	m.Outgoing = d.members()
	m.Learners = d.members()
	if version == membershipVersionRecovered {
		m.Floor = ReplicaID(d.uvarint())
		m.Survivor = ReplicaID(d.uvarint())
		d.failed = d.failed || m.Floor == 0
	}
	if d.failed || len(d.rest) > 0 {
		return Membership{}, fmt.Errorf("raft: cannot decode a membership of %d bytes", len(b))
	}
	if err := m.validate(); err != nil {
		return Membership{}, fmt.Errorf("raft: membership of epoch %d: %w", m.Epoch, err)
	}
	return m, nil
}

// membershipDecoder consumes an encoded membership. On invalid input, its methods set the field failed and return zero
// values.
type membershipDecoder struct {
	rest   []byte
	failed bool
}

func (d *membershipDecoder) byte() byte {
	if len(d.rest) == 0 {
		d.failed = true
		return 0
	}
	b := d.rest[0]
	d.rest = d.rest[1:]
	return b
}

func (d *membershipDecoder) uvarint() uint64 {
	v, n := binary.Uvarint(d.rest)
	if n <= 0 {
		d.failed = true
		d.rest = nil
		return 0
	}
	d.rest = d.rest[n:]
	return v
}

func (d *membershipDecoder) members() []Member {
	n := d.uvarint()
	if n > maxMembers {
		d.failed = true
		d.rest = nil
	}
	var list []Member
	for i := uint64(0); i < n && !d.failed; i++ {
		list = append(list, Member{Replica: ReplicaID(d.uvarint()), Node: NodeID(d.uvarint())})
	}
	return list
}

// IndexedMembership is a membership with the index and term of its entry.
type IndexedMembership struct {
	Index      Index
	Term       Term
	Membership Membership
}

// memberships holds the last committed membership and all later ones in the log,
// in ascending order. The last one is in effect (section 6: a server always uses
// the latest configuration in its log, whether or not it is committed).
type memberships struct {
	// stack is never empty.
	stack []IndexedMembership
}

func (s *memberships) current() *Membership { return &s.stack[len(s.stack)-1].Membership }

// index returns the index of the current membership's entry.
func (s *memberships) index() Index { return s.stack[len(s.stack)-1].Index }

// isVoterInAny reports whether the replica is a voter in the current
// membership, or in an earlier one that takes effect again if the log is
// truncated.
func (s *memberships) isVoterInAny(id ReplicaID) bool {
	for i := range s.stack {
		if s.stack[i].Membership.IsVoter(id) {
			return true
		}
	}
	return false
}

func (s *memberships) push(m IndexedMembership) { s.stack = append(s.stack, m) }

// initFromSnapshot takes the committed membership from a snapshot, if the replica has started without knowing it.
func (s *memberships) initFromSnapshot(mark SnapshotMark) {
	if s.stack[0].Membership.Epoch == 0 {
		later := slices.DeleteFunc(slices.Clone(s.stack), func(m IndexedMembership) bool { return m.Index <= mark.Index })
		s.stack = append([]IndexedMembership{IndexedMembership(mark)}, later...)
	}
}

// truncate removes the memberships whose entries are after index last.
func (s *memberships) truncate(last Index) (changed bool) {
	n := len(s.stack)
	for n > 1 && s.stack[n-1].Index > last {
		n--
	}
	changed = n < len(s.stack)
	s.stack = s.stack[:n:n]
	return changed
}

// compact drops the memberships before the last committed one. No truncation can bring them back.
func (s *memberships) compact(commit Index) {
	for len(s.stack) > 1 && s.stack[1].Index <= commit {
		s.stack = s.stack[1:]
	}
}
