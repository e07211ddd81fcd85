package store

import (
	"encoding/binary"
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Times to live, in seconds.
const (
	ttlMin = 2
	ttlMax = 9_000_000_000
	// graceMax limits the grace period that a lease gets after an election. The holder needs it, because it could not
	// renew the lease while the group had no leader.
	graceMax = 60
)

// leasesAtOnce limits the leases that one sweep ends. Another sweep follows at once.
const leasesAtOnce = 64

// leasedKeysAtOnce limits how many keys of a lease one sweep deletes.
var leasedKeysAtOnce = 10_000

// partlyRevoked is a special deadline that marks a partly revoked lease. Such a lease cannot be renewed.
const partlyRevoked = 1

type lease struct {
	id int64
	// ttl is the time to live in seconds, or 0 if the lease does not exist.
	ttl int64
	// deadline is when the lease expires, in Unix milliseconds.
	deadline int64
}

// numericKey returns an index key that consists of a prefix and big-endian numbers.
func numericKey(letter byte, numbers ...int64) []byte {
	b := append(make([]byte, 0, 17), letter)
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint64(b, uint64(n))
	}
	return b
}

// numberAt returns the i-th number of a key made by numericKey.
func numberAt(key []byte, i int) int64 {
	if len(key) < 9+8*i {
		return 0
	}
	return int64(binary.BigEndian.Uint64(key[1+8*i:]))
}

func leasedKey(id int64, key []byte) []byte { return append(numericKey(leasedKeys, id), key...) }

func (e *etcd) lease(id int64) lease {
	b, _ := e.index.Get(numericKey(leases, id))
	r := reader(b)
	return lease{id: id, ttl: r.int(), deadline: r.int()}
}

// firstLease returns the lease that ends first.
func (e *etcd) firstLease() (first lease) {
	e.index.Each([]byte{leaseEnds}, []byte{leaseEnds + 1}, func(key, _ []byte) bool {
		first = e.lease(numberAt(key, 1))
		return false
	})
	return first
}

// setDeadline stores a lease with a new deadline. A deadline of 0 removes the lease.
func (e *etcd) setDeadline(l lease, deadline int64) {
	e.moveDeadline(l, deadline)
	e.nextLeaseExpiry = e.firstLease().deadline
}

// moveDeadline is like setDeadline, but does not update e.nextLeaseExpiry.
func (e *etcd) moveDeadline(l lease, deadline int64) {
	e.index.Delete(numericKey(leaseEnds, l.deadline, l.id))
	if deadline == 0 {
		e.index.Delete(numericKey(leases, l.id))
	} else {
		e.index.Put(numericKey(leases, l.id), binary.AppendVarint(binary.AppendVarint(nil, l.ttl), deadline))
		e.index.Put(numericKey(leaseEnds, deadline, l.id), nil)
	}
}

func (e *etcd) renew(l lease) { e.setDeadline(l, e.now+1000*l.ttl) }

// keysOf returns the keys that are attached to a lease, up to the given number.
func (e *etcd) keysOf(id int64, limit int) (keys [][]byte) {
	from := leasedKey(id, nil)
	e.index.Each(from, []byte{leasedKeys + 1}, func(key, _ []byte) bool {
		if numberAt(key, 0) != id {
			return false
		}
		keys = append(keys, key[len(from):])
		return len(keys) < limit && e.spend(0)
	})
	return keys
}

// revoke removes a lease and its keys, and returns the number of deleted keys. If there are more keys than the
// limit, it deletes only that many and marks the lease as partly revoked, so that the next sweep continues.
func (e *etcd) revoke(l lease, limit int) (removedCount int) {
	keys := e.keysOf(l.id, limit+1)
	deadline := int64(0)
	if len(keys) > limit {
		keys = keys[:limit]
		deadline = partlyRevoked
	}
	for _, key := range keys {
		old := e.currentState(key)
		e.remove(&old)
	}
	e.setDeadline(l, deadline)
	return len(keys)
}

// endLeases revokes expired leases, each in a separate revision. A lease with very many keys takes several revisions.
func (e *etcd) endLeases() {
	for n, deletedKeyCount := 0, 0; n < leasesAtOnce && deletedKeyCount < leasedKeysAtOnce && e.nextLeaseExpiry != 0 && e.nextLeaseExpiry <= e.now; n++ {
		l := e.firstLease()
		if graceEnd := e.leaderSinceMs + 1000*min(l.ttl, graceMax); graceEnd > e.now && l.deadline != partlyRevoked {
			e.setDeadline(l, graceEnd)
			continue
		}
		deletedKeyCount += e.revoke(l, leasedKeysAtOnce)
		e.save()
	}
}

func (e *etcd) runGrant(q *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	l := lease{id: q.ID, ttl: max(q.TTL, ttlMin)}
	if l.id == 0 {
		l.id = 1 + e.random.Int64N(math.MaxInt64)
	}
	switch {
	case l.ttl > ttlMax:
		return nil, rpctypes.ErrGRPCLeaseTTLTooLarge
	case e.lease(l.id).ttl != 0:
		return nil, rpctypes.ErrGRPCLeaseExist
	}
	if err := e.checkQuota(0); err != nil {
		return nil, err
	}
	e.renew(l)
	return &pb.LeaseGrantResponse{Header: e.header(), ID: l.id, TTL: l.ttl}, nil
}

func (e *etcd) runRevoke(q *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	l := e.lease(q.ID)
	if l.ttl == 0 {
		return nil, rpctypes.ErrGRPCLeaseNotFound
	}
	e.revoke(l, math.MaxInt32)
	return &pb.LeaseRevokeResponse{Header: e.header()}, nil
}

// Renewals asks for keep-alives of several leases.
type Renewals struct{ IDs []int64 }

// RenewalsMax limits the leases in Renewals.
const RenewalsMax = 4096

// RenewalResult is the response to Renewals.
type RenewalResult struct {
	// ID identifies the virtual etcd.
	ID       uint64
	Revision int64
	// TTLs has each lease's time to live, in the order of the request. It is 0 for a lease that has ended.
	TTLs []int64
}

func (e *etcd) runKeepAlives(q *Renewals) (*RenewalResult, error) {
	if len(q.IDs) > RenewalsMax {
		return nil, rpctypes.ErrGRPCRequestTooLarge
	}
	a := &RenewalResult{ID: e.tables.ID(), Revision: e.revision, TTLs: make([]int64, len(q.IDs))}
	for i, id := range q.IDs {
		if l := e.lease(id); l.ttl != 0 && l.deadline != partlyRevoked {
			a.TTLs[i] = l.ttl
			e.moveDeadline(l, e.now+1000*l.ttl)
		}
	}
	e.nextLeaseExpiry = e.firstLease().deadline
	return a, nil
}

func (e *etcd) runKeepAlive(q *pb.LeaseKeepAliveRequest) (*pb.LeaseKeepAliveResponse, error) {
	a, err := e.runKeepAlives(&Renewals{IDs: []int64{q.ID}})
	if err != nil {
		return nil, err
	}
	return &pb.LeaseKeepAliveResponse{Header: e.header(), ID: q.ID, TTL: a.TTLs[0]}, nil
}

func (e *etcd) runTimeToLive(q *pb.LeaseTimeToLiveRequest) (*pb.LeaseTimeToLiveResponse, error) {
	l := e.lease(q.ID)
	a := &pb.LeaseTimeToLiveResponse{Header: e.header(), ID: q.ID, TTL: -1, GrantedTTL: l.ttl}
	if l.ttl != 0 {
		a.TTL = max(l.deadline-e.now, 0) / 1000
	}
	if q.Keys {
		a.Keys = e.keysOf(q.ID, math.MaxInt)
	}
	return a, nil
}

func (e *etcd) runLeases(*pb.LeaseLeasesRequest) (*pb.LeaseLeasesResponse, error) {
	a := &pb.LeaseLeasesResponse{Header: e.header()}
	e.index.Each([]byte{leaseEnds}, []byte{leaseEnds + 1}, func(key, _ []byte) bool {
		a.Leases = append(a.Leases, &pb.LeaseStatus{ID: numberAt(key, 1)})
		return e.spend(0)
	})
	return a, nil
}
