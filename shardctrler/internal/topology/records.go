package topology

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/clears"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// recordVersion is the first byte of every stored record.
const recordVersion = 3

// recordKind is the first byte of a record's key.
type recordKind byte

// The kinds of records. The shard table is stored in pages of shardsPerPage shards, one page in each record.
const (
	recordMeta      recordKind = 'm'
	recordNode      recordKind = 'n'
	recordGroup     recordKind = 'g'
	recordShards    recordKind = 's'
	recordConfig    recordKind = 'c'
	recordOperation recordKind = 'o'
	recordMove      recordKind = 'v'
	recordEvent     recordKind = 'e'
	recordDecision  recordKind = 'd'
	recordLost      recordKind = 'l'
	recordDoubt     recordKind = 'u'
	// The following kind needs feature level 2.
	recordLevel recordKind = 'f'
	// The following kinds need feature level 3.
	recordUser   recordKind = 'p'
	recordAccess recordKind = 'a'
	// The following kinds need feature level 4.
	recordSettings recordKind = 't'
	recordReceipt  recordKind = 'r'
	// The following kinds need feature level 5.
	recordFailures   recordKind = 'x'
	recordChecks     recordKind = 'k'
	recordComparison recordKind = 'q'
	recordJournal    recordKind = 'j'
	// The following kinds need feature level 6.
	recordHolds     recordKind = 'h'
	recordPlacement recordKind = 'w'
	// The following kinds need feature level 7.
	recordSpeed       recordKind = 'y'
	recordEarlierPins recordKind = 'i'
	recordZoneArrival recordKind = 'z'
	recordMaintenance recordKind = 'b'
	// The following kinds need feature level 9.
	recordCertificates   recordKind = 'C'
	recordLocations      recordKind = 'L'
	recordRecoveredUsers recordKind = 'R'
)

// shardsPerPage keeps a page at about a kilobyte. Each move of a shard rewrites the whole page.
const shardsPerPage = 256

// recordKey names a record. The id is that of the stored element, or the page number for a page of the shard table. It
// is 0 for a kind that has only one record, such as recordMeta.
type recordKey struct {
	kind recordKind
	id   uint64
}

const recordKeySize = 9

func (k recordKey) encode() []byte {
	return binary.BigEndian.AppendUint64([]byte{byte(k.kind)}, k.id)
}

func decodeRecordKey(b []byte) (recordKey, error) {
	if len(b) != recordKeySize {
		return recordKey{}, fmt.Errorf("%w: a key of %d bytes", errMalformed, len(b))
	}
	return recordKey{recordKind(b[0]), binary.BigEndian.Uint64(b[1:])}, nil
}

// storedElement is an element of the state with a record of its own.
type storedElement interface{ key() recordKey }

func (n Node) key() recordKey      { return recordKey{recordNode, uint64(n.ID)} }
func (g Group) key() recordKey     { return recordKey{recordGroup, uint64(g.ID)} }
func (c Config) key() recordKey    { return recordKey{recordConfig, uint64(c.Num)} }
func (o Operation) key() recordKey { return recordKey{recordOperation, uint64(o.ID)} }
func (m Move) key() recordKey      { return recordKey{recordMove, uint64(m.ID)} }
func (e Event) key() recordKey     { return recordKey{recordEvent, uint64(e.ID)} }
func (d Decision) key() recordKey  { return recordKey{recordDecision, uint64(d.ID)} }
func (u User) key() recordKey      { return recordKey{recordUser, u.ID} }
func (r Receipt) key() recordKey   { return recordKey{recordReceipt, r.Number} }
func (u Doubt) key() recordKey     { return recordKey{recordDoubt, uint64(u.Group)} }

func (r FailureRecord) key() recordKey { return recordKey{recordFailures, uint64(r.Node)} }
func (c Comparison) key() recordKey    { return recordKey{recordComparison, uint64(c.Group)} }
func (j Journal) key() recordKey       { return recordKey{recordJournal, uint64(j.Node)} }

// search returns the index of the element with the given ID in the sorted slice s, and whether it exists.
func search[T storedElement](s []T, id uint64) (int, bool) {
	return slices.BinarySearchFunc(s, id, func(v T, id uint64) int { return cmp.Compare(v.key().id, id) })
}

// Find returns the element with the given ID in the sorted slice s.
func Find[T storedElement, ID ~uint64](s []T, id ID) (found T, ok bool) {
	i, ok := search(s, uint64(id))
	if ok {
		found = s[i]
	}
	return found, ok
}

// record returns the encoded record with the given key, or false if the state has no such record.
func (s *State) record(k recordKey) ([]byte, bool) {
	c := new(codec)
	c.version(recordVersion)
	exists := c.record(s, k)
	return c.b, exists
}

// load adds a stored record to the state. Records must come in the order of their keys.
func (s *State) load(key, value []byte) error {
	k, err := decodeRecordKey(key)
	if err != nil {
		return err
	}
	c := &codec{b: value, reading: true}
	c.version(recordVersion)
	c.record(s, k)
	if err := c.end(); err != nil {
		return fmt.Errorf("record %q %d: %w", k.kind, k.id, err)
	}
	return nil
}

// record writes the record that has the key k, or reads it into the state. It reports whether the state has such a record.
func (c *codec) record(s *State, k recordKey) bool {
	switch k.kind {
	case recordMeta:
		c.meta(s)
		return true
	case recordNode:
		return codeElement(c, &s.Nodes, k, c.node)
	case recordGroup:
		return codeElement(c, &s.Groups, k, c.group)
	case recordPlacement:
		return codeElement(c, &s.Placements, k, func(p *Placement) {
			c.placement(p)
			c.fields(&p.Changed)
		})
	case recordShards:
		return c.page(&s.Shards, k.id)
	case recordConfig:
		return codeElement(c, &s.Configs, k, c.config)
	case recordOperation:
		return codeElement(c, &s.Operations, k, c.operation)
	case recordMove:
		return codeElement(c, &s.Moves, k, c.move)
	case recordEvent:
		return codeElement(c, &s.Events, k, c.event)
	case recordDecision:
		return codeElement(c, &s.Decisions, k, c.decision)
	case recordLost:
		c.lost(&s.Lost)
		return s.Lost != (Lost{})
	case recordDoubt:
		return codeElement(c, &s.Doubts, k, c.doubt)
	case recordLevel:
		c.level(&s.Level, protocol.Level2)
		return s.Level > protocol.Level1
	case recordUser:
		return codeElement(c, &s.Users, k, func(u *User) { c.fields(&u.ID, &u.Name, &u.Rules, &u.Revision) })
	case recordAccess:
		c.fields(&s.Access.Revision, &s.Access.Enforced)
		if missing := &s.Access.Missing; *missing != (MissingRights{}) || c.hasMore() {
			c.fields(&missing.Users, &missing.Enforcement)
		}
		return s.Access.Revision != 0 || s.Access.Missing != MissingRights{}
	case recordCertificates:
		codeList(c, &s.certificates.Nodes, c.nodeCertificate)
		c.fields(&s.certificates.FormerUsers)
		return len(s.certificates.Nodes)+len(s.certificates.FormerUsers) > 0
	case recordLocations:
		c.fields(&s.locations)
		return len(s.locations) > 0
	case recordRecoveredUsers:
		c.fields(&s.recoveredUsers.revision, &s.recoveredUsers.isReplaceable)
		return s.recoveredUsers != recoveredUsers{}
	case recordReceipt:
		return codeElement(c, &s.Receipts, k, c.receipt)
	case recordFailures:
		return codeElement(c, &s.Failures, k, c.failures)
	case recordSpeed:
		return codeElement(c, &s.Speeds, k, c.speed)
	case recordChecks:
		c.checks(&s.Checks)
		return s.Checks.Since != 0
	case recordComparison:
		return codeElement(c, &s.Comparisons, k, c.comparison)
	case recordJournal:
		return codeElement(c, &s.Journals, k, func(j *Journal) { c.fields(&j.Node, &j.Number, &j.Since, &j.Events) })
	case recordHolds:
		c.holds(&s.Holds)
		c.fields(&s.Holds.Pause.User, &s.Holds.Cancellation.User)
		return !s.Holds.isZero()
	case recordEarlierPins:
		codeList(c, (*[]Reassigned)(&s.earlierPins), c.reassigned)
		return len(s.earlierPins) > 0
	case recordMaintenance:
		return codeElement(c, (*[]Maintenance)(&s.Maintenances), k, c.maintenance)
	case recordZoneArrival:
		c.fields(&s.zonesArriveUntil)
		return s.zonesArriveUntil != 0
	case recordSettings:
		c.settings(&s.Policy)
		// The fields of later levels are left out while they are unused, so that earlier releases write the same bytes.
		usesLevel8 := s.Policy.KeyspaceEvents != "" || s.Policy.CopyMinRate != 0
		usesLevel6 := s.Policy.ClusterName != "" || s.Policy.Hash != shardmap.XXHash || usesLevel8
		if s.Policy.VerifyEvery != 0 || usesLevel6 || c.hasMore() {
			c.fields(&s.Policy.VerifyEvery)
		}
		if usesLevel6 || c.hasMore() {
			c.fields(&s.Policy.ClusterName, &s.Policy.Hash)
		}
		if usesLevel8 || c.hasMore() {
			c.fields(&s.Policy.KeyspaceEvents)
		}
		if s.Policy.CopyMinRate != 0 || c.hasMore() {
			c.fields(&s.Policy.CopyMinRate)
		}
		return s.Policy != Policy{Replicas: s.Policy.Replicas, Groups: s.Policy.Groups, ReplaceAfter: s.Policy.ReplaceAfter}
	}
	c.failNewer("a record of kind %q", k.kind)
	return false
}

// hasMore reports whether the codec is reading, and has bytes left.
func (c *codec) hasMore() bool { return c.reading && len(c.b) > 0 }

// codeElement writes the element of s that has the key k, or reads an element and appends it to s. It reports whether
// there was an element.
func codeElement[T storedElement](c *codec, s *[]T, k recordKey, fields func(*T)) bool {
	if c.reading {
		*s = append(*s, *new(T))
		fields(&(*s)[len(*s)-1])
		return true
	}
	v, ok := Find(*s, k.id)
	if ok {
		fields(&v)
	}
	return ok
}

// page writes one page of the shards, or reads one and appends it.
func (c *codec) page(shards *[]shardmap.Assignment, number uint64) bool {
	var page []shardmap.Assignment
	if !c.reading {
		from := min(int(number)*shardsPerPage, len(*shards))
		page = (*shards)[from:min(from+shardsPerPage, len(*shards))]
	}
	c.shards(&page)
	if c.reading {
		*shards = append(*shards, page...)
	}
	return len(page) > 0
}

// CheckState returns an error if the parts of the state contradict each other. A config without owners is valid; see
// State.owners.
func CheckState(s *State) error {
	for _, c := range s.Configs {
		hasWrongOwners := len(c.Owners) != len(s.Shards) && (len(c.Owners) != 0 || len(c.Pinned) != 0)
		hasUnknownPin := len(c.Pinned) > 0 && uint64(c.Pinned[len(c.Pinned)-1]) >= uint64(len(s.Shards))
		if hasWrongOwners || hasUnknownPin {
			return fmt.Errorf("%w: config %d of %d shards, there are %d", errMalformed, c.Num, len(c.Owners), len(s.Shards))
		}
	}
	for _, pin := range s.earlierPins {
		if uint64(pin.Shard) >= uint64(len(s.Shards)) {
			return fmt.Errorf("%w: an earlier pin of shard %d of %d", errMalformed, pin.Shard, len(s.Shards))
		}
	}
	for _, m := range s.Moves {
		if uint64(m.Shard) >= uint64(len(s.Shards)) || len(s.Configs) == 0 {
			return fmt.Errorf("%w: move %d of shard %d of %d", errMalformed, m.ID, m.Shard, len(s.Shards))
		}
	}
	return nil
}

func (c *codec) meta(s *State) {
	c.fields(&s.ClusterID, &s.Policy.Replicas, &s.Policy.Groups, &s.Policy.ReplaceAfter, &s.Time, &s.Applied, &s.Revision)
	c.fields(&s.LastNode, &s.LastGroup, &s.LastOperation, &s.LastEvent, &s.LastDecision)
}

// settings writes or reads the parts of the policy that are not in the meta record.
func (c *codec) settings(p *Policy) {
	c.fields(&p.AutoGroups, &p.Paused, &p.CopyRate, &p.LeaderZone, &p.RightsTimeout, &p.MasterName)
}

func (c *codec) receipt(r *Receipt) {
	o := &r.Outcome
	c.fields(&r.Number, &r.ID, &r.Subject, &o.Config, &o.Move, &o.Groups, &o.Deleted, &o.GroupsFixed, &o.Note)
}

func (c *codec) node(n *Node) {
	c.fields(&n.ID)
	c.registration(&n.Registration)
	c.fields(&n.State, &n.Drain, &n.Since)
}

func (c *codec) failures(r *FailureRecord) {
	c.fields(&r.Node, &r.Number, &r.Cause, &r.Count, &r.Since)
	codeList(c, &r.Times, c.int)
}

func (c *codec) checks(v *Checks) {
	c.fields(&v.Since, &v.Verified, &v.Found, &v.Repaired)
	codeList(c, &v.Findings, c.finding)
}

func (c *codec) finding(f *Finding) {
	c.fields(&f.Number, &f.Time, &f.Kind, &f.Node, &f.Group, &f.Text)
}

func (c *codec) comparison(v *Comparison) {
	c.pass(&v.Pass)
	c.fields(&v.Verified, &v.Size, &v.Disputed, &v.Shards)
}

func (c *codec) pass(p *Pass) { c.fields(&p.Group, &p.Began, &p.Next, &p.Bytes) }

func (c *codec) group(g *Group) {
	c.fields(&g.ID, &g.Members, &g.Epoch, &g.Preferred, &g.LastReplica, &g.Initial, &g.Born, &g.Leaving)
}

// placement writes or reads the fields of a Placement that the planner uses.
func (c *codec) placement(p *Placement) {
	c.fields(&p.Group, &p.Abandoned)
	codeList(c, &p.Pins, func(pin *ReplicaPin) { c.fields(&pin.Node, &pin.From, &pin.Pending) })
}

func (c *codec) shards(shards *[]shardmap.Assignment) {
	codeList(c, shards, func(a *shardmap.Assignment) {
		c.uint((*uint64)(&a.Group))
		c.uint((*uint64)(&a.Generation))
	})
}

func (c *codec) config(v *Config) {
	c.fields(&v.Num, &v.Created, &v.Reason)
	codeList(c, &v.Groups, func(g *ConfigGroup) { c.fields(&g.ID, &g.Nodes) })
	c.fields(&v.Owners, &v.Pinned, &v.Expected.Group, &v.Expected.Weight)
	c.flags(&v.Noted, &v.Balancing)
}

func (c *codec) move(m *Move) {
	c.fields(&m.ID, &m.Shard, &m.From, &m.To, &m.Generation, &m.State, &m.Reason, &m.Decision, &m.Started, &m.Ended)
	hasTurn := m.Turn != 0
	c.flags(&m.Begun, &m.Stalled, &hasTurn, &m.Pinned, &m.Forced, &m.Yielded, &m.superseded)
	c.fields(&m.Cancel, &m.Pause, &m.Bytes)
	if hasTurn {
		c.fields(&m.Turn)
	}
}

func (c *codec) event(e *Event) {
	c.fields(&e.ID, &e.Time, &e.Kind, &e.Subject, &e.Reason, &e.Operation, &e.Decision)
	// The fields of later levels are left out while they are unused, so that earlier releases write the same bytes.
	usesLevel7 := e.host != "" || e.clear != nil
	if e.User != "" || usesLevel7 || c.hasMore() {
		c.text(&e.User)
	}
	if usesLevel7 || c.hasMore() {
		c.text(&e.host)
	}
	if c.hasMore() {
		e.clear = new(clears.Clear)
	}
	if e.clear != nil {
		c.clear(e.clear)
	}
}

func (c *codec) clear(v *clears.Clear) {
	c.fields(&v.User, &v.Host, (*string)(&v.Kind), &v.Database, &v.Etcd, &v.Prefix, &v.Start, &v.End, &v.IsTruncated)
	c.fields(&v.ID, &v.Before, &v.Last)
}

func (c *codec) lost(l *Lost) {
	for _, span := range []*Span{&l.Nodes, &l.Groups, &l.Moves} {
		c.fields(&span.After, &span.Through)
	}
}

func (c *codec) doubt(doubt *Doubt) {
	c.fields(&doubt.Group, &doubt.Members)
	c.flags(&doubt.Settled, &doubt.Told)
	c.fields(&doubt.Missing, &doubt.Remake)
}

func (c *codec) decision(d *Decision) {
	c.fields(&d.ID, &d.Time)
	for i := range c.count(len(d.Planned)) {
		if c.reading {
			d.Planned, d.Made = append(d.Planned, Operation{}), append(d.Made, 0)
		}
		c.operation(&d.Planned[i])
		c.fields(&d.Made[i])
	}
	c.fields(&d.Order, &d.Digest, &d.Inputs)
}
