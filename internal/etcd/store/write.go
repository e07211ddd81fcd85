package store

import (
	"cmp"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func checkPut(q *pb.PutRequest) error {
	switch {
	case len(q.Key) == 0:
		return rpctypes.ErrGRPCEmptyKey
	case q.IgnoreValue && len(q.Value) > 0:
		return rpctypes.ErrGRPCValueProvided
	case q.IgnoreLease && q.Lease != 0:
		return rpctypes.ErrGRPCLeaseProvided
	}
	return nil
}

// canPut returns an error if the current state does not allow the put.
func (e *etcd) canPut(q *pb.PutRequest) error {
	if q.Lease != 0 && e.lease(q.Lease).ttl == 0 {
		return rpctypes.ErrGRPCLeaseNotFound
	}
	if q.IgnoreValue || q.IgnoreLease {
		if old := e.currentState(q.Key); !old.exists() {
			return rpctypes.ErrGRPCKeyNotFound
		}
	}
	return e.checkQuota(len(q.Key) + len(q.Value))
}

func (e *etcd) checkQuota(bytes int) error {
	if int64(e.tables.Bytes()+bytes) > e.MaxBytes {
		return rpctypes.ErrGRPCNoSpace
	}
	return nil
}

func (e *etcd) runPut(q *pb.PutRequest) (*pb.PutResponse, error) {
	if err := cmp.Or(checkPut(q), e.canPut(q)); err != nil {
		return nil, err
	}
	return e.put(q), nil
}

func (e *etcd) put(q *pb.PutRequest) *pb.PutResponse {
	a := new(pb.PutResponse)
	old := e.currentState(q.Key)
	c := change{position: e.nextPosition(), createRevision: old.createRevision, version: old.version + 1, lease: q.Lease, key: q.Key, value: q.Value}
	if !old.exists() {
		c.createRevision = c.position.revision
	}
	if q.IgnoreValue {
		c.value = e.valueOf(&old)
	}
	if q.IgnoreLease {
		c.lease = old.lease
	}
	if q.PrevKv && old.exists() {
		a.PrevKv = e.keyValue(&old, true /* withValue */)
	}
	e.write(&old, &c)
	a.Header = e.header()
	return a
}

func checkDelete(q *pb.DeleteRangeRequest) error {
	if len(q.Key) == 0 {
		return rpctypes.ErrGRPCEmptyKey
	}
	return nil
}

func (e *etcd) runDelete(q *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	if err := checkDelete(q); err != nil {
		return nil, err
	}
	return e.delete(q), nil
}

func (e *etcd) delete(q *pb.DeleteRangeRequest) *pb.DeleteRangeResponse {
	var victims []change
	e.each(keyRange{q.Key, q.RangeEnd}, e.currentRevision(), func(c *change) bool {
		victims = append(victims, *c)
		return true
	})
	a := &pb.DeleteRangeResponse{Deleted: int64(len(victims))}
	for i := 0; i < len(victims) && !e.space.TooMuch(); i++ {
		if q.PrevKv {
			a.PrevKvs = append(a.PrevKvs, e.keyValue(&victims[i], true /* withValue */))
		}
		e.remove(&victims[i])
	}
	a.Header = e.header()
	return a
}
