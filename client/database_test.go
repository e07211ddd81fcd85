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
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

func TestDatabases(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		db0, ctx := newFakeCluster(t, 1).client(Options{}), contextWithTimeout(t, 20*time.Second)
		r, db3, db7 := resultChecker{t}, db0.Database(3), db0.Database(7)
		for i, c := range []*Client{db0, db3, db7} {
			_, err := c.Put(ctx, "k", fmt.Append(nil, i))
			r.wantNoError(err)
			_, err = c.Hash("h").Incr(ctx, "f", int64(i))
			r.wantNoError(err)
			_, err = c.Batch(ctx, PutOp("{a}", nil), IncrOp("b", int64(i)), CommandOp("RPUSH", "l", i))
			r.wantNoError(err)
		}
		for i, c := range []*Client{db0, db3, db7} {
			item, err := c.Get(ctx, "k")
			r.expect(fmt.Sprintf("k %d", i), item.Key+" "+string(item.Value), err)
			n, err := c.Hash("h").Incr(ctx, "f", 0)
			r.expect(fmt.Sprint(i), n, err)
			result, err := c.Txn().If(VersionIs("k", item.Version)).Then(CommandOp("LLEN", "l"), CommandOp("DEL", "none")).Commit(ctx)
			r.expect("true", result.Succeeded, err)
			result, err = c.Txn().If(ValueIs("k", fmt.Append(nil, i))).Then(GetOp("b"), DeleteOp("{a}")).Commit(ctx)
			r.expect(fmt.Sprintf("true b %d", i), fmt.Sprint(result.Succeeded, " ", result.Results[0].Item.Key, " ", string(result.Results[0].Item.Value)), err)
			var keys []string
			for item, err := range c.Scan(ctx) {
				r.wantNoError(err)
				keys = append(keys, item.Key)
			}
			r.expect("[b h k l]", keys, nil)
			for item, err := range c.Scan(ctx, Range("h", "l"), Prefix("k")) {
				r.expect("k", item.Key, err)
			}
		}

		reply, err := db3.Do(ctx, "COPY", "k", "copy", "DB", 7)
		r.wantNoError(err)
		n, err := reply.Int()
		r.expect("1", n, err)
		item, err := db7.Get(ctx, "copy")
		r.expect("1", string(item.Value), err)
		_, err = db3.Clear(ctx)
		r.wantNoError(err)
		for i, c := range []*Client{db0, db3, db7} {
			n, err := c.Count(ctx)
			r.expect([]string{"4", "0", "5"}[i], n, err)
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
		if kind, _, _, _ := wire.OpFields(op); kind.Name != string(kinds.Get(i).Name()) || kind.HasKey != (key != nil) || wire.OpBytes(op) != size {
			t.Errorf("package wire describes %s as %+v with %d bytes, not %d", kinds.Get(i).Name(), *kind, wire.OpBytes(op), size)
		}
		mapper := keyMapper{database: 3}
		mapper.mapOp(op)
		if key != nil && !bytes.Equal(body.Get(key).Bytes(), keyname.InDatabase(3, []byte("k"))) {
			t.Errorf("%s in database 3 uses key %q", kinds.Get(i).Name(), body.Get(key).Bytes())
		}
	}
}

func TestWrongDatabasesAndNames(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		db0, ctx := newFakeCluster(t, 1).client(Options{}), contextWithTimeout(t, 10*time.Second)
		wantInvalid := func(_ any, err error) {
			t.Helper()
			if !errors.Is(err, ErrInvalid) {
				t.Errorf("the error is %v, want ErrInvalid", err)
			}
		}
		for _, n := range []int{-1, 16, 259} {
			wantInvalid(db0.Database(n).Get(ctx, "k"))
			wantInvalid(db0.Database(n).Count(ctx))
			wantInvalid(db0.Database(n).Batch(ctx, GetOp("k")))
			wantInvalid(db0.Database(n).Do(ctx, "HLEN", "h"))
		}
		storedKey := string(keyname.InDatabase(3, []byte("k")))
		wantInvalid(db0.Get(ctx, storedKey))
		wantInvalid(db0.Database(3).Put(ctx, storedKey, nil))
		wantInvalid(db0.Txn().If(Exists(storedKey)).Then(GetOp("k")).Commit(ctx))
		wantInvalid(db0.Count(ctx, Prefix(storedKey[:10])))
		wantInvalid(db0.Do(ctx, "SELECT", 3))
	})
}
