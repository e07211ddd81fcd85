package client

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

func TestDatabases(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		zero, ctx := newFakeCluster(t, 1).client(Options{}), within(t, 20*time.Second)
		r, three, seven := resultChecker{t}, zero.Database(3), zero.Database(7)
		for i, c := range []*Client{zero, three, seven} {
			_, err := c.Put(ctx, "k", fmt.Append(nil, i))
			r.wantNoError(err)
			_, err = c.Hash("h").Incr(ctx, "f", int64(i))
			r.wantNoError(err)
			_, err = c.Batch(ctx, PutOp("{a}", nil), IncrOp("b", int64(i)), CommandOp("RPUSH", "l", i))
			r.wantNoError(err)
		}
		for i, c := range []*Client{zero, three, seven} {
			item, err := c.Get(ctx, "k")
			r.want(fmt.Sprintf("k %d", i), item.Key+" "+string(item.Value), err)
			n, err := c.Hash("h").Incr(ctx, "f", 0)
			r.want(fmt.Sprint(i), n, err)
			result, err := c.Txn().If(VersionIs("k", item.Version)).Then(CommandOp("LLEN", "l"), CommandOp("DEL", "none")).Commit(ctx)
			r.want("true", result.Succeeded, err)
			result, err = c.Txn().If(ValueIs("k", fmt.Append(nil, i))).Then(GetOp("b"), DeleteOp("{a}")).Commit(ctx)
			r.want(fmt.Sprintf("true b %d", i), fmt.Sprint(result.Succeeded, " ", result.Results[0].Item.Key, " ", string(result.Results[0].Item.Value)), err)
			var keys []string
			for item, err := range c.Scan(ctx) {
				r.wantNoError(err)
				keys = append(keys, item.Key)
			}
			r.want("[b h k l]", keys, nil)
			for item, err := range c.Scan(ctx, Range("h", "l"), Prefix("k")) {
				r.want("k", item.Key, err)
			}
		}

		reply, err := three.Do(ctx, "COPY", "k", "copy", "DB", 7)
		r.wantNoError(err)
		n, err := reply.Int()
		r.want("1", n, err)
		item, err := seven.Get(ctx, "copy")
		r.want("1", string(item.Value), err)
		_, err = three.Clear(ctx)
		r.wantNoError(err)
		for i, c := range []*Client{zero, three, seven} {
			n, err := c.Count(ctx)
			r.want([]string{"4", "0", "5"}[i], n, err)
		}
	})
}

// TestEveryOperationIsKnown fails if kv.proto has an operation or field that package wire or keyMapper.mapOp does not
// handle. Such an operation would use its key in the wrong database.
func TestEveryOperationIsKnown(t *testing.T) {
	kinds := new(flotillav1.Op).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range kinds.Len() {
		op := new(flotillav1.Op)
		body := op.ProtoReflect().Mutable(kinds.Get(i)).Message()
		fields, size := body.Descriptor().Fields(), 0
		for j := range fields.Len() {
			if f := fields.Get(j); f.Kind() == protoreflect.BytesKind && !f.IsList() {
				body.Set(f, protoreflect.ValueOfBytes([]byte("k")))
				size++
			}
		}
		key := fields.ByName("key")
		if kind, _, _, _ := wire.Fields(op); kind.Name != string(kinds.Get(i).Name()) || kind.Keyed != (key != nil) || wire.Bytes(op) != size {
			t.Errorf("package wire describes %s as %+v with %d bytes, not %d", kinds.Get(i).Name(), *kind, wire.Bytes(op), size)
		}
		mapper := keyMapper{database: 3}
		mapper.mapOp(op)
		if key != nil && !bytes.Equal(body.Get(key).Bytes(), keyname.In(3, []byte("k"))) {
			t.Errorf("%s in database 3 uses key %q", kinds.Get(i).Name(), body.Get(key).Bytes())
		}
	}
}

func TestWrongDatabasesAndNames(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		zero, ctx := newFakeCluster(t, 1).client(Options{}), within(t, 10*time.Second)
		wantInvalid := func(_ any, err error) {
			t.Helper()
			if !errors.Is(err, ErrInvalid) {
				t.Errorf("the error is %v, want ErrInvalid", err)
			}
		}
		for _, n := range []int{-1, 16, 259} {
			wantInvalid(zero.Database(n).Get(ctx, "k"))
			wantInvalid(zero.Database(n).Count(ctx))
			wantInvalid(zero.Database(n).Batch(ctx, GetOp("k")))
			wantInvalid(zero.Database(n).Do(ctx, "HLEN", "h"))
		}
		storedKey := string(keyname.In(3, []byte("k")))
		wantInvalid(zero.Get(ctx, storedKey))
		wantInvalid(zero.Database(3).Put(ctx, storedKey, nil))
		wantInvalid(zero.Txn().If(Exists(storedKey)).Then(GetOp("k")).Commit(ctx))
		wantInvalid(zero.Count(ctx, Prefix(storedKey[:10])))
		wantInvalid(zero.Do(ctx, "SELECT", 3))
	})
}
