package store

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// model is a naive etcd that keeps a full copy of all keys for every revision. It shares no code with the store.
type model struct {
	id uint64
	// revisions is indexed by revision number.
	revisions []modelRevision
	// pending is the last revision plus the changes of the current operation.
	pending   modelRevision
	compacted int64
	leases    map[int64]*modelLease
}

type modelRevision struct {
	keys   map[string]*mvccpb.KeyValue
	events []*mvccpb.Event
}

type modelLease struct{ ttl, deadline int64 }

func newModel(id uint64) *model {
	return &model{id: id, revisions: make([]modelRevision, 2), pending: modelRevision{keys: map[string]*mvccpb.KeyValue{}}, leases: map[int64]*modelLease{}}
}

func (m *model) lastRevision() int64 { return int64(len(m.revisions) - 1) }

func (m *model) header() *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: m.id, MemberId: m.id, RaftTerm: 1, Revision: m.lastRevision() + int64(min(len(m.pending.events), 1))}
}

// commitRevision commits the changes of the current operation as a new revision.
func (m *model) commitRevision() {
	if len(m.pending.events) > 0 {
		m.revisions = append(m.revisions, m.pending)
		m.pending = modelRevision{keys: maps.Clone(m.pending.keys)}
	}
}

func covers(from, end, key []byte) bool {
	switch {
	case len(end) == 0:
		return bytes.Equal(from, key)
	case bytes.Equal(end, []byte{0}):
		return bytes.Compare(from, key) <= 0
	}
	return bytes.Compare(from, key) <= 0 && bytes.Compare(key, end) < 0
}

func (r *modelRevision) keysInRange(from, end []byte) (kvs []*mvccpb.KeyValue) {
	for _, key := range slices.Sorted(maps.Keys(r.keys)) {
		if covers(from, end, []byte(key)) {
			kvs = append(kvs, r.keys[key])
		}
	}
	return kvs
}

func (m *model) list(q *pb.RangeRequest) *pb.RangeResponse {
	state := &m.pending
	if q.Revision > 0 {
		state = &m.revisions[q.Revision]
	}
	kvs := state.keysInRange(q.Key, q.RangeEnd)
	a := &pb.RangeResponse{Header: m.header(), Count: int64(len(kvs))}
	kvs = slices.DeleteFunc(kvs, func(kv *mvccpb.KeyValue) bool {
		isModifiedLater := q.MaxModRevision != 0 && kv.ModRevision > q.MaxModRevision
		isCreatedLater := q.MaxCreateRevision != 0 && kv.CreateRevision > q.MaxCreateRevision
		return q.CountOnly || kv.ModRevision < q.MinModRevision || kv.CreateRevision < q.MinCreateRevision ||
			isModifiedLater || isCreatedLater
	})
	slices.SortStableFunc(kvs, func(x, y *mvccpb.KeyValue) int {
		comparison := [...]int{
			pb.RangeRequest_KEY: bytes.Compare(x.Key, y.Key), pb.RangeRequest_VALUE: bytes.Compare(x.Value, y.Value),
			pb.RangeRequest_VERSION: cmp.Compare(x.Version, y.Version), pb.RangeRequest_MOD: cmp.Compare(x.ModRevision, y.ModRevision),
			pb.RangeRequest_CREATE: cmp.Compare(x.CreateRevision, y.CreateRevision),
		}[q.SortTarget]
		if q.SortOrder == pb.RangeRequest_DESCEND {
			return -comparison
		}
		return comparison
	})
	if q.Limit > 0 && int64(len(kvs)) > q.Limit {
		kvs, a.More = kvs[:q.Limit], true
	}
	for _, kv := range kvs {
		if q.KeysOnly {
			kv = proto.CloneOf(kv)
			kv.Value = nil
		}
		a.Kvs = append(a.Kvs, kv)
	}
	return a
}

func (m *model) put(q *pb.PutRequest) *pb.PutResponse {
	old, revision := m.pending.keys[string(q.Key)], m.lastRevision()+1
	kv := &mvccpb.KeyValue{Key: q.Key, Value: q.Value, Lease: q.Lease, ModRevision: revision, CreateRevision: cmp.Or(old.GetCreateRevision(), revision), Version: old.GetVersion() + 1}
	if q.IgnoreValue {
		kv.Value = old.Value
	}
	if q.IgnoreLease {
		kv.Lease = old.Lease
	}
	m.pending.keys[string(q.Key)] = kv
	m.pending.events = append(m.pending.events, &mvccpb.Event{Kv: kv, PrevKv: old})
	if !q.PrevKv {
		old = nil
	}
	return &pb.PutResponse{Header: m.header(), PrevKv: old}
}

func (m *model) delete(q *pb.DeleteRangeRequest) *pb.DeleteRangeResponse {
	old := m.pending.keysInRange(q.Key, q.RangeEnd)
	for _, kv := range old {
		delete(m.pending.keys, string(kv.Key))
		m.pending.events = append(m.pending.events, &mvccpb.Event{Type: mvccpb.Event_DELETE, Kv: &mvccpb.KeyValue{Key: kv.Key, ModRevision: m.lastRevision() + 1},
			PrevKv: m.revisions[m.lastRevision()].keys[string(kv.Key)]})
	}
	a := &pb.DeleteRangeResponse{Header: m.header(), Deleted: int64(len(old))}
	if q.PrevKv {
		a.PrevKvs = old
	}
	return a
}

// branch returns the operations that a transaction runs. Compares see the last complete revision.
func (m *model) branch(q *pb.TxnRequest) (ops []*pb.RequestOp, succeeded bool) {
	for _, c := range q.Compare {
		kvs := m.revisions[m.lastRevision()].keysInRange(c.Key, c.RangeEnd)
		if len(kvs) == 0 && c.Target == pb.Compare_VALUE {
			return q.Failure, false
		}
		if len(kvs) == 0 {
			kvs = []*mvccpb.KeyValue{{}}
		}
		for _, kv := range kvs {
			comparison := [...]int{
				pb.Compare_VALUE: bytes.Compare(kv.Value, c.GetValue()), pb.Compare_VERSION: cmp.Compare(kv.Version, c.GetVersion()),
				pb.Compare_MOD: cmp.Compare(kv.ModRevision, c.GetModRevision()), pb.Compare_LEASE: cmp.Compare(kv.Lease, c.GetLease()),
				pb.Compare_CREATE: cmp.Compare(kv.CreateRevision, c.GetCreateRevision()),
			}[c.Target]
			if ![...]bool{pb.Compare_EQUAL: comparison == 0, pb.Compare_NOT_EQUAL: comparison != 0, pb.Compare_LESS: comparison < 0, pb.Compare_GREATER: comparison > 0}[c.Result] {
				return q.Failure, false
			}
		}
	}
	return q.Success, true
}

// flatten returns op and all operations nested in it, from both branches.
func flatten(op *pb.RequestOp) []*pb.RequestOp {
	ops := []*pb.RequestOp{op}
	for _, inner := range slices.Concat(op.GetRequestTxn().GetSuccess(), op.GetRequestTxn().GetFailure()) {
		ops = append(ops, flatten(inner)...)
	}
	return ops
}

// overwrites reports whether the operation writer may put or delete a key that the operation putter may put. A deletion
// with an open-ended range counts only if it comes first and the put needs the old value or lease.
func overwrites(writer, putter *pb.RequestOp, writerIsFirst bool) bool {
	for _, x := range flatten(writer) {
		for _, y := range flatten(putter) {
			p, d, key := x.GetRequestPut(), x.GetRequestDeleteRange(), y.GetRequestPut().GetKey()
			needsOld := y.GetRequestPut().GetIgnoreValue() || y.GetRequestPut().GetIgnoreLease()
			if bytes.Equal(d.GetRangeEnd(), everything) && (!writerIsFirst || !needsOld) {
				continue
			}
			putsKey := p != nil && bytes.Equal(p.Key, key)
			deletesKey := d != nil && covers(d.Key, d.RangeEnd, key)
			if key != nil && (putsKey || deletesKey) {
				return true
			}
		}
	}
	return false
}

func hasDuplicates(op *pb.RequestOp) bool {
	for _, inner := range flatten(op) {
		for _, ops := range [][]*pb.RequestOp{inner.GetRequestTxn().GetSuccess(), inner.GetRequestTxn().GetFailure()} {
			for i := range ops {
				for j := range ops {
					if i != j && overwrites(ops[i], ops[j], i < j) {
						return true
					}
				}
			}
		}
	}
	return false
}

func (m *model) check(op *pb.RequestOp) error {
	r, p := op.GetRequestRange(), op.GetRequestPut()
	switch {
	case r.GetRevision() > m.lastRevision():
		return rpctypes.ErrGRPCFutureRev
	case r.GetRevision() > 0 && r.Revision < m.compacted:
		return rpctypes.ErrGRPCCompacted
	case p.GetLease() != 0 && m.leases[p.Lease] == nil:
		return rpctypes.ErrGRPCLeaseNotFound
	case (p.GetIgnoreLease() || p.GetIgnoreValue()) && m.pending.keys[string(p.Key)] == nil:
		return rpctypes.ErrGRPCKeyNotFound
	case op.GetRequestTxn() != nil:
		ops, _ := m.branch(op.GetRequestTxn())
		for _, inner := range ops {
			if err := m.check(inner); err != nil {
				return err
			}
		}
	}
	return nil
}

// call runs an operation as a separate request.
func (m *model) call(op *pb.RequestOp) (*pb.ResponseOp, error) {
	if hasDuplicates(op) {
		return nil, rpctypes.ErrGRPCDuplicateKey
	}
	if err := m.check(op); err != nil {
		return nil, err
	}
	defer m.commitRevision()
	return m.apply(op), nil
}

func (m *model) apply(op *pb.RequestOp) *pb.ResponseOp {
	switch op := op.Request.(type) {
	case *pb.RequestOp_RequestRange:
		return &pb.ResponseOp{Response: &pb.ResponseOp_ResponseRange{ResponseRange: m.list(op.RequestRange)}}
	case *pb.RequestOp_RequestPut:
		return &pb.ResponseOp{Response: &pb.ResponseOp_ResponsePut{ResponsePut: m.put(op.RequestPut)}}
	case *pb.RequestOp_RequestDeleteRange:
		return &pb.ResponseOp{Response: &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: m.delete(op.RequestDeleteRange)}}
	}
	ops, succeeded := m.branch(op.GetRequestTxn())
	a := &pb.TxnResponse{Succeeded: succeeded}
	for _, inner := range ops {
		a.Responses = append(a.Responses, m.apply(inner))
	}
	a.Header = m.header()
	return &pb.ResponseOp{Response: &pb.ResponseOp_ResponseTxn{ResponseTxn: a}}
}

func (m *model) keysOfLease(id int64) (keys [][]byte) {
	for _, kv := range m.pending.keysInRange(nil, everything) {
		if kv.Lease == id {
			keys = append(keys, kv.Key)
		}
	}
	return keys
}

func (m *model) revoke(id int64) {
	for _, key := range m.keysOfLease(id) {
		m.delete(&pb.DeleteRangeRequest{Key: key})
	}
	delete(m.leases, id)
	m.commitRevision()
}

// leasesByDeadline returns the lease IDs in order of expiry.
func (m *model) leasesByDeadline() []int64 {
	return slices.SortedFunc(maps.Keys(m.leases), func(x, y int64) int {
		return cmp.Or(cmp.Compare(m.leases[x].deadline, m.leases[y].deadline), cmp.Compare(uint64(x), uint64(y)))
	})
}

// expire revokes the expired leases. A new leader first grants each lease a grace period of its TTL, but at most a
// minute.
func (m *model) expire(now, leaderSinceMs int64) {
	for _, id := range m.leasesByDeadline() {
		switch l := m.leases[id]; {
		case l.deadline > now:
		case now-leaderSinceMs < min(l.ttl, 60)*1000:
			l.deadline = leaderSinceMs + min(l.ttl, 60)*1000
		default:
			m.revoke(id)
		}
	}
}

func (m *model) events(q *EventsQuery) (events []*mvccpb.Event) {
	for revision := q.From; revision <= min(q.Through, m.lastRevision()); revision++ {
		for _, e := range m.revisions[revision].events {
			isCompacted := !q.Live && revision <= m.compacted
			if !q.Previous || isCompacted {
				e = &mvccpb.Event{Type: e.Type, Kv: e.Kv}
			}
			if covers(q.Key, q.End, e.Kv.Key) {
				events = append(events, e)
			}
		}
	}
	return events
}
