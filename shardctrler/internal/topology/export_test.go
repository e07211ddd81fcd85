package topology

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/clears"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file has the private names that the tests in package topology_test need. Those tests are outside this package
// because they import the planner or topologytest, which both import this one.

const (
	ClearEventsMax       = clearEventsMax
	Day                  = day
	FindingEvents        = findingEvents
	FindingWindow        = findingWindow
	FindingsKept         = findingsKept
	NodesMax             = nodesMax
	OrderEventsMax       = orderEventsMax
	ReasonMax            = reasonMax
	ReceiptsMax          = receiptsMax
	RecordAccess         = recordAccess
	RecordChecks         = recordChecks
	RecordComparison     = recordComparison
	RecordFailures       = recordFailures
	RecordHolds          = recordHolds
	RecordJournal        = recordJournal
	RecordKeySize        = recordKeySize
	RecordLevel          = recordLevel
	RecordReceipt        = recordReceipt
	RecordUser           = recordUser
	RecordVersion        = recordVersion
	RecordZoneArrival    = recordZoneArrival
	RemakeGenerationJump = remakeGenerationJump
	TagFinish            = tagFinish
	VerifyEveryDefault   = verifyEveryDefault
)

type (
	RecordKey  = recordKey
	RecordKind = recordKind
)

var (
	EncodeInputs = encodeInputs
	NewDraft     = newDraft
	PackInputs   = packInputs
	WithoutShard = withoutShard
)

func (e *Event) IsOrder() bool                       { return e.isOrder() }
func (e Event) Key() recordKey                       { return e.key() }
func (h *Holds) IsZero() bool                        { return h.isZero() }
func (r Receipt) Key() recordKey                     { return r.key() }
func (s *State) AccessInMap() shardmap.Access        { return s.access() }
func (s *State) ByRandomID(id string) (Node, bool)   { return s.byRandomID(id) }
func (s *State) Doubt(id raft.GroupID) (Doubt, bool) { return s.doubt(id) }
func (s *State) Load(key, value []byte) error        { return s.load(key, value) }
func (s *State) Record(k recordKey) ([]byte, bool)   { return s.record(k) }
func (u User) Key() recordKey                        { return u.key() }
func (d *draft) BeginOldestMoves()                   { d.beginOldestMoves() }
func (d *draft) Finish() (*State, []recordKey)       { return d.finish() }
func (d *draft) PutGroup(g Group)                    { d.putGroup(g) }
func (d *draft) PutMove(m Move)                      { d.putMove(m) }
func (d *draft) PutNode(n Node)                      { d.putNode(n) }
func (d *draft) StallMove(c StallMove) error         { return d.stallMove(c) }
func (k recordKey) Encode() []byte                   { return k.encode() }

func KeyOfKind(kind recordKind) recordKey { return recordKey{kind: kind} }

func ClearInEvent(e Event) *clears.Clear { return e.clear }

func RecordKeysOf(s *State) []recordKey {
	keys := []recordKey{{kind: recordMeta}, {kind: recordLost}, {kind: recordLevel}, {kind: recordHolds}, {kind: recordEarlierPins}}
	for _, n := range s.Nodes {
		keys = append(keys, recordKey{recordNode, uint64(n.ID)})
	}
	for _, g := range s.Groups {
		keys = append(keys, recordKey{recordGroup, uint64(g.ID)})
	}
	for page := range (len(s.Shards) + shardsPerPage - 1) / shardsPerPage {
		keys = append(keys, recordKey{recordShards, uint64(page)})
	}
	for _, c := range s.Configs {
		keys = append(keys, recordKey{recordConfig, uint64(c.Num)})
	}
	for _, m := range s.Moves {
		keys = append(keys, recordKey{recordMove, uint64(m.ID)})
	}
	for _, doubt := range s.Doubts {
		keys = append(keys, recordKey{recordDoubt, uint64(doubt.Group)})
	}
	return keys
}

// EncodedState encodes all records of a state, so that equal states yield equal bytes.
func EncodedState(s *State) []byte {
	keys := slices.Concat(
		keysOf(s.Nodes), keysOf(s.Groups), keysOf(s.Configs), keysOf(s.Operations), keysOf(s.Moves), keysOf(s.Events),
		keysOf(s.Decisions), keysOf(s.Doubts), keysOf(s.Users), keysOf(s.Receipts), keysOf(s.Failures),
		keysOf(s.Comparisons), keysOf(s.Journals))
	for _, kind := range []recordKind{recordMeta, recordLost, recordLevel, recordSettings, recordAccess, recordChecks, recordHolds, recordEarlierPins, recordZoneArrival, recordCertificates, recordLocations, recordRecoveredUsers} {
		keys = append(keys, recordKey{kind: kind})
	}
	for page := range (len(s.Shards) + shardsPerPage - 1) / shardsPerPage {
		keys = append(keys, recordKey{recordShards, uint64(page)})
	}
	var b []byte
	for _, k := range keys {
		if v, ok := s.record(k); ok {
			b = append(append(b, k.encode()...), v...)
		}
	}
	return b
}

func keysOf[T storedElement](elements []T) (keys []recordKey) {
	for _, e := range elements {
		keys = append(keys, e.key())
	}
	return keys
}
