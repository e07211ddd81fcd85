package client_test

import (
	"context"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"iter"
	"log"
	"log/slog"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The tables in this file say what each call does with each of its arguments. An argument takes effect, is refused, or
// causes a warning. TestEachArgumentHasAnEntry compares the tables with the source.

// optionEntry describes an option.
type optionEntry struct {
	value any
	// other is the same option with another argument, or nil if it takes none.
	other any
	// sent is a text that the option causes in the client's messages. If it is empty, the option changes the result.
	sent string
}

var optionEntries = map[string]optionEntry{
	"Follower": {client.Follower(), nil, "follower:true"},
	"Stale":    {client.Stale(1234 * time.Millisecond), client.Stale(time.Hour), "staleness_ms:1234"},

	"NoSnapshot": {client.NoSnapshot(), nil, ""},

	"Prefix":   {client.Prefix("k1"), client.Prefix("k2"), ""},
	"Range":    {client.Range("k1", "k3"), client.Range("k1", "k4"), ""},
	"Limit":    {client.Limit(3), client.Limit(4), ""},
	"KeysOnly": {client.KeysOnly(), nil, ""},
	"InShard":  {client.InShard(1), client.InShard(2), ""},
	"Reverse":  {client.Reverse(), nil, ""},
	"After":    {client.After("k1"), client.After("k2"), ""},

	"IfAbsent":  {client.IfAbsent(), nil, "condition:IF_ABSENT"},
	"IfPresent": {client.IfPresent(), nil, "condition:IF_PRESENT"},
	"IfVersion": {client.IfVersion(4711), client.IfVersion(1), "version:4711"},
	"IfValue":   {client.IfValue([]byte("old")), client.IfValue(nil), `expected:"old"`},
	"TTL":       {client.TTL(time.Hour), client.TTL(time.Minute), "ttl_ms:3600000"},
	"ExpireAt":  {client.ExpireAt(time.UnixMilli(4e12)), client.ExpireAt(time.Time{}), "expire_at_ms:4000000000000"},
	"KeepTTL":   {client.KeepTTL(), nil, "keep_ttl:true"},
	"Previous":  {client.Previous(), nil, "previous:true"},

	"DeletePrevious": {client.DeletePrevious(), nil, "previous:true"},
	"DeleteVersion":  {client.DeleteVersion(4711), client.DeleteVersion(1), "version:4711"},

	"FromVersion": {client.FromVersion(4711), client.FromVersion(1), "version:4711"},
	"FromToken":   {client.FromToken([]byte("damaged")), client.FromToken(nil), ""},
	"WithState":   {client.WithState(), nil, "start:STATE"},

	"LockTTL":   {client.LockTTL(4711 * time.Millisecond), client.LockTTL(time.Hour), "ttl_ms:4711"},
	"LockValue": {client.LockValue([]byte("holder")), client.LockValue(nil), "holder"},

	"OwnerTTL": {client.OwnerTTL(4711 * time.Millisecond), client.OwnerTTL(time.Hour), `"4711"`},
}

// outcome is what a call does with an option.
type outcome string

const (
	takesEffect outcome = "takes effect"
	isRefused   outcome = "is refused"
	warns       outcome = "causes a warning"
	// isIgnored is right only if the call does what the option asks for anyway.
	isIgnored outcome = "is ignored"
)

// exceptions lists the calls with an option that does not take effect.
var exceptions = map[string]outcome{
	// The test's MultiGet has one key. TestMultiGetReadsOneMoment in tests/virtual has several.
	"Client.MultiGet NoSnapshot": isIgnored, "Client.Get NoSnapshot": isIgnored, "Client.Hash NoSnapshot": isIgnored,
	"Client.List NoSnapshot": isIgnored, "Client.Set NoSnapshot": isIgnored, "Client.SortedSet NoSnapshot": isIgnored,
	"Client.Stream NoSnapshot": isIgnored, "Client.Scan NoSnapshot": isIgnored, "Client.Count NoSnapshot": isIgnored,
	"Client.Clear NoSnapshot": isIgnored,

	"Client.Count Limit": warns, "Client.Count KeysOnly": isIgnored, "Client.Count Reverse": isIgnored,
	"View.Count Limit": warns, "View.Count KeysOnly": isIgnored, "View.Count Reverse": isIgnored,
	"Tx.Count Limit": warns, "Tx.Count KeysOnly": isIgnored, "Tx.Count Reverse": isIgnored,

	// These calls have their moment, and ask for no more than it gives.
	"View.Scan NoSnapshot": isIgnored, "View.Count NoSnapshot": isIgnored, "Tx.Scan NoSnapshot": isIgnored, "Tx.Count NoSnapshot": isIgnored,
	"View.Scan Follower": isIgnored, "View.Count Follower": isIgnored, "Tx.Scan Follower": isIgnored, "Tx.Count Follower": isIgnored,
	"View.Scan Stale": isIgnored, "View.Count Stale": isIgnored, "Tx.Scan Stale": isIgnored, "Tx.Count Stale": isIgnored,

	"Client.Clear Limit": isRefused, "Client.Clear KeysOnly": warns, "Client.Clear Reverse": isRefused, "Client.Clear After": isRefused,
	"Client.Clear Follower": warns, "Client.Clear Stale": warns,

	"Client.CompareAndSwap IfAbsent": isRefused, "Client.CompareAndSwap IfPresent": isRefused,
	"Client.CompareAndSwap IfVersion": isRefused, "Client.CompareAndSwap IfValue": isRefused,

	"Tx.Put IfAbsent": isRefused, "Tx.Put IfPresent": isRefused, "Tx.Put IfVersion": isRefused, "Tx.Put IfValue": isRefused,
	"Tx.Put Previous": isRefused,

	"Owner.Put TTL": isRefused, "Owner.Put ExpireAt": isRefused, "Owner.Put KeepTTL": isRefused, "Owner.Put Previous": isRefused,

	"Client.Watch FromToken": isRefused, "Client.WatchPrefix FromToken": isRefused, "Client.WatchPrefix FromVersion": isRefused,
}

// optionCall makes a call with options. A nil element stands for a nil option. The result matters only for scan options.
type optionCall func(ctx context.Context, c *client.Client, options []any) (result any, err error)

func with[O any](call func(ctx context.Context, c *client.Client, options ...O) (any, error)) optionCall {
	return func(ctx context.Context, c *client.Client, options []any) (any, error) {
		typed := make([]O, len(options))
		for i, o := range options {
			if o != nil {
				typed[i] = o.(O)
			}
		}
		return call(ctx, c, typed...)
	}
}

type (
	ctxT    = context.Context
	clientT = *client.Client
)

var optionCalls = map[string]optionCall{
	"Client.Get": with(func(ctx ctxT, c clientT, o ...client.ReadOption) (any, error) { return only(c.Get(ctx, "none", o...)) }),
	"Client.MultiGet": with(func(ctx ctxT, c clientT, o ...client.ReadOption) (any, error) {
		return only(c.MultiGet(ctx, []string{"a"}, o...))
	}),
	"Client.Hash": with(func(ctx ctxT, c clientT, o ...client.ReadOption) (any, error) { return c.Hash("none", o...).Len(ctx) }),
	"Client.List": with(func(ctx ctxT, c clientT, o ...client.ReadOption) (any, error) { return c.List("none", o...).Len(ctx) }),
	"Client.Set":  with(func(ctx ctxT, c clientT, o ...client.ReadOption) (any, error) { return c.Set("none", o...).Len(ctx) }),
	"Client.SortedSet": with(func(ctx ctxT, c clientT, o ...client.ReadOption) (any, error) {
		return c.SortedSet("none", o...).Len(ctx)
	}),
	"Client.Stream": with(func(ctx ctxT, c clientT, o ...client.ReadOption) (any, error) { return c.Stream("none", o...).Len(ctx) }),

	"Client.Scan":  with(listing),
	"Client.Count": with(func(ctx ctxT, c clientT, o ...client.ScanOption) (any, error) { return c.Count(ctx, o...) }),
	"View.Scan": with(func(ctx ctxT, c clientT, o ...client.ScanOption) (result any, err error) {
		err = c.View(ctx, func(v *client.View) (err error) { result, err = listed(v.Scan(ctx, o...)); return err })
		return result, err
	}),
	"View.Count": with(func(ctx ctxT, c clientT, o ...client.ScanOption) (result any, err error) {
		err = c.View(ctx, func(v *client.View) (err error) { result, err = v.Count(ctx, o...); return err })
		return result, err
	}),
	"Tx.Scan": with(func(ctx ctxT, c clientT, o ...client.ScanOption) (result any, err error) {
		err = c.Update(ctx, func(tx *client.Tx) (err error) { result, err = listed(tx.Scan(o...)); return err })
		return result, err
	}),
	"Tx.Count": with(func(ctx ctxT, c clientT, o ...client.ScanOption) (result any, err error) {
		err = c.Update(ctx, func(tx *client.Tx) (err error) { result, err = tx.Count(o...); return err })
		return result, err
	}),
	"Client.Clear": with(func(ctx ctxT, c clientT, o ...client.ScanOption) (any, error) {
		_, err := c.Clear(ctx, o...)
		left, _ := listing(ctx, c)
		return left, err
	}),

	"Client.Put": with(func(ctx ctxT, c clientT, o ...client.PutOption) (any, error) {
		return only(c.Put(ctx, "k1", nil, o...))
	}),
	"Client.CompareAndSwap": with(func(ctx ctxT, c clientT, o ...client.PutOption) (any, error) {
		return only(c.CompareAndSwap(ctx, "k1", []byte("v"), nil, o...))
	}),
	"PutOp": with(func(ctx ctxT, c clientT, o ...client.PutOption) (any, error) {
		return only(c.Batch(ctx, client.PutOp("k1", nil, o...)))
	}),
	"Tx.Put": with(func(ctx ctxT, c clientT, o ...client.PutOption) (any, error) {
		return nil, c.Update(ctx, func(tx *client.Tx) error { tx.Put("k1", nil, o...); return nil })
	}),

	"Client.Delete": with(func(ctx ctxT, c clientT, o ...client.DeleteOption) (any, error) {
		return only(c.Delete(ctx, "k1", o...))
	}),
	"DeleteOp": with(func(ctx ctxT, c clientT, o ...client.DeleteOption) (any, error) {
		return only(c.Txn().Then(client.DeleteOp("k1", o...)).Commit(ctx))
	}),

	"Client.Watch": with(func(ctx ctxT, c clientT, o ...client.WatchOption) (any, error) {
		return begun(c.Watch(ctx, "k1", o...))
	}),
	"Client.WatchPrefix": with(func(ctx ctxT, c clientT, o ...client.WatchOption) (any, error) {
		return begun(c.WatchPrefix(ctx, "k", o...))
	}),

	"Client.Lock": with(func(ctx ctxT, c clientT, o ...client.LockOption) (any, error) {
		return unlocked(c.Lock(ctx, "l*", o...))
	}),
	"Client.TryLock": with(func(ctx ctxT, c clientT, o ...client.LockOption) (any, error) {
		return unlocked(c.TryLock(ctx, "l*", o...))
	}),

	"Client.NewOwner": with(func(ctx ctxT, c clientT, o ...client.OwnerOption) (any, error) { return only(c.NewOwner(ctx, o...)) }),
	"Owner.Put": with(func(ctx ctxT, c clientT, o ...client.PutOption) (any, error) {
		return nil, must(c.NewOwner(ctx)).Put(ctx, "k1", nil, o...)
	}),
}

// only drops the result of a call.
func only[T any](_ T, err error) (any, error) { return nil, err }

func begun(_ *client.Watcher, err error) (any, error) {
	time.Sleep(time.Millisecond) // In virtual time, this lets the watch send its requests.
	return nil, err
}

func unlocked(l *client.Lock, err error) (any, error) {
	if err != nil {
		return nil, err
	}
	return nil, l.Unlock(context.Background())
}

func listing(ctx context.Context, c *client.Client, options ...client.ScanOption) (any, error) {
	return listed(c.Scan(ctx, options...))
}

func listed(scan iter.Seq2[client.Item, error]) (any, error) {
	var text string
	for item, err := range scan {
		if err != nil {
			return nil, err
		}
		text += fmt.Sprintf("%s=%s ", item.Key, item.Value)
	}
	return text, nil
}

// mistakeEntry is a call with a doubtful argument.
type mistakeEntry struct {
	name string
	// want is a part of the only warning. It is empty if the arguments are fine, "refused" for ErrInvalid, and
	// "panics" if the result is a panic.
	want string
	call func(ctx context.Context, c *client.Client) (any, error)
}

func optionMistake(name, want string, options ...any) mistakeEntry {
	return mistakeEntry{name, want, func(ctx ctxT, c clientT) (any, error) { return optionCalls[name](ctx, c, options) }}
}

func afterUpdate(use func(*client.Tx)) func(context.Context, *client.Client) (any, error) {
	return func(ctx ctxT, c clientT) (recovered any, _ error) {
		var kept *client.Tx
		err := c.Update(ctx, func(tx *client.Tx) error { kept = tx; return nil })
		defer func() { recovered = recover() }()
		use(kept)
		return nil, err
	}
}

var mistakeEntries = []mistakeEntry{
	optionMistake("Client.Get", "negative", client.Stale(-1)),
	optionMistake("Client.Get", "refused", client.Stale(5)),
	optionMistake("Client.Get", "", client.Stale(time.Second), client.Follower(), client.Stale(time.Second)),
	optionMistake("Client.Scan", "Range is empty", client.Range("z", "a")),
	optionMistake("Client.Scan", "Range is empty", client.Range("k1", "k1")),
	optionMistake("Client.Scan", "refused", client.Range("z", "a"), client.Reverse()),
	optionMistake("Client.Scan", "whole keys", client.Prefix("k"), client.Range("1", "3")),
	optionMistake("Client.Scan", "whole keys", client.Prefix("k"), client.Range("l", "")),
	optionMistake("Client.Scan", "", client.Prefix("k"), client.Range("k9\x00", "l"), client.Limit(0)),
	optionMistake("Client.Scan", "", client.Range("k1", "k3"), client.After("k1"), client.Reverse()),
	optionMistake("Client.Scan", "not a pattern", client.Prefix("k*")),
	optionMistake("Client.Scan", "negative", client.Limit(-1)),
	optionMistake("Client.Scan", "refused", client.InShard(-1)),
	optionMistake("Client.Scan", "refused", client.Prefix("k"), client.After("1")),
	optionMistake("Client.Count", "Range is empty", client.Range("z", "a")),
	optionMistake("Client.Clear", "Range is empty", client.Range("z", "a")),
	optionMistake("Client.Clear", "refused", client.Prefix("")),
	optionMistake("Client.Clear", "refused", client.After("")),
	optionMistake("Client.Clear", "refused", client.Range("", "")),
	optionMistake("Client.Clear", "refused", client.Prefix(""), client.InShard(1)),
	optionMistake("Client.Clear", "refused", client.Prefix("k"), client.Limit(0)),
	optionMistake("Client.Clear", "refused", client.Prefix("k1"), client.Prefix("k")),
	optionMistake("Client.Clear", "refused", client.Range("k1", "k2"), client.Range("k1", "")),
	optionMistake("Client.Clear", "refused", nil),
	optionMistake("Client.Clear", "", client.Prefix("k1"), client.Prefix("k1"), client.Range("k1", "")),
	optionMistake("Client.Put", "", client.TTL(time.Millisecond)),
	optionMistake("Client.Put", "twice", client.TTL(30), client.TTL(time.Hour)),
	optionMistake("Client.Put", "refused", client.ExpireAt(time.UnixMilli(time.Now().Unix()))),
	optionMistake("Client.Put", "refused", client.ExpireAt(time.Unix(-5, 0))),
	optionMistake("Client.CompareAndSwap", "refused", client.TTL(3600)),
	optionMistake("Tx.Put", "refused", client.TTL(3600)),
	optionMistake("Client.Hash", "refused", client.Stale(5)),
	optionMistake("Client.Scan", "refused", client.Stale(5)),
	optionMistake("Client.Watch", "refused", client.WithState(), client.FromToken(nil)),
	optionMistake("Client.Put", "refused", client.TTL(30)),
	optionMistake("Client.Put", "refused", client.ExpireAt(time.Unix(0, 0))),
	optionMistake("Client.Put", "", client.TTL(-time.Second)),
	optionMistake("Client.Put", "refused", client.TTL(time.Hour), client.KeepTTL()),
	optionMistake("Client.Put", "refused", client.TTL(time.Hour), client.ExpireAt(time.UnixMilli(4e12))),
	optionMistake("Client.NewOwner", "refused", client.OwnerTTL(30)),
	optionMistake("Client.Watch", "refused", client.FromVersion(1), client.WithState()),
	optionMistake("Client.WatchPrefix", "for a single key", client.FromVersion(0)),
	{"Client.WatchPrefix", "not a pattern", func(ctx ctxT, c clientT) (any, error) { return c.WatchPrefix(ctx, "k*") }},
	{"Client.Mirror", "not a pattern", func(ctx ctxT, c clientT) (any, error) { return c.Mirror(ctx, "k*") }},
	{"Client.WatchNamesWithPrefix", "not a pattern", func(ctx ctxT, c clientT) (any, error) { return c.WatchNamesWithPrefix(ctx, "k*") }},
	{"Client.WatchNamesWithPrefix", "refused", func(ctx ctxT, c clientT) (any, error) { return c.Database(1).WatchNamesWithPrefix(ctx, "k") }},
	{"Client.Subscribe", "SubscribePatterns", func(ctx ctxT, c clientT) (any, error) { return c.Subscribe(ctx, "a", "b.*") }},
	{"Client.Expire", "refused", func(ctx ctxT, c clientT) (any, error) { return nil, c.Expire(ctx, "k1", 30) }},
	{"Client.Database", "refused", func(ctx ctxT, c clientT) (any, error) { return c.Database(-1).Count(ctx) }},
	{"Client.Do", "refused", func(ctx ctxT, c clientT) (any, error) { return c.Do(ctx, "EXPIRE", "k1", time.Second) }},
	{"Txn.If", "refused", func(ctx ctxT, c clientT) (any, error) { return c.Txn().If(client.Compare{}).Commit(ctx) }},
	{"Txn.Then", "refused", func(ctx ctxT, c clientT) (any, error) { return c.Txn().Then(client.Op{}).Commit(ctx) }},
	{"Txn.Else", "refused", func(ctx ctxT, c clientT) (any, error) { return c.Txn().Else(client.GetOp("k1")).Commit(ctx) }},
	{"Tx.Put", "panics", afterUpdate(func(tx *client.Tx) { tx.Put("k1", nil) })},
	{"Tx.Delete", "panics", afterUpdate(func(tx *client.Tx) { tx.Delete("k1") })},
	{"Tx.Require", "panics", afterUpdate(func(tx *client.Tx) { tx.Require(client.Exists("k1")) })},
	{"TxHash.Put", "panics", afterUpdate(func(tx *client.Tx) { tx.Hash("h").Put("f", nil) })},
	{"TxHash.MultiPut", "panics", afterUpdate(func(tx *client.Tx) { tx.Hash("h").MultiPut(map[string][]byte{"f": nil}) })},
	{"TxHash.Incr", "panics", afterUpdate(func(tx *client.Tx) { tx.Hash("h").Incr("f", 1) })},
	{"TxHash.Delete", "panics", afterUpdate(func(tx *client.Tx) { tx.Hash("h").Delete("f") })},
	{"TxList.PushLeft", "panics", afterUpdate(func(tx *client.Tx) { tx.List("l").PushLeft([]byte("e")) })},
	{"TxList.PushRight", "panics", afterUpdate(func(tx *client.Tx) { tx.List("l").PushRight([]byte("e")) })},
	{"TxSet.Add", "panics", afterUpdate(func(tx *client.Tx) { tx.Set("s").Add("m") })},
	{"TxSet.Remove", "panics", afterUpdate(func(tx *client.Tx) { tx.Set("s").Remove("m") })},
	{"TxSortedSet.Add", "panics", afterUpdate(func(tx *client.Tx) { tx.SortedSet("z").Add("m", 1) })},
	{"TxSortedSet.Incr", "panics", afterUpdate(func(tx *client.Tx) { tx.SortedSet("z").Incr("m", 1) })},
	{"TxSortedSet.Remove", "panics", afterUpdate(func(tx *client.Tx) { tx.SortedSet("z").Remove("m") })},
	{"TxStream.Add", "panics", afterUpdate(func(tx *client.Tx) { tx.Stream("x").Add(map[string][]byte{"f": nil}) })},
	{"TxList.Range", "range is empty", inUpdate(func(tx *client.Tx) { tx.List("l").Range(-1, -5) })},
	{"TxList.Trim", "refused", inUpdate(func(tx *client.Tx) { tx.List("l").Trim(5, 0) })},
	{"TxSortedSet.Range", "range is empty", inUpdate(func(tx *client.Tx) { tx.SortedSet("z").Range(5, 0) })},
	{"TxSortedSet.RangeByScore", "range is empty", inUpdate(func(tx *client.Tx) { tx.SortedSet("z").RangeByScore(9, 1, 0) })},
	{"List.Range", "range is empty", func(ctx ctxT, c clientT) (any, error) { return c.List("l").Range(ctx, -1, -5) }},
	{"List.Range", "", func(ctx ctxT, c clientT) (any, error) { return c.List("l").Range(ctx, 3, -1) }},
	{"List.Trim", "refused", func(ctx ctxT, c clientT) (any, error) { return nil, c.List("l").Trim(ctx, 5, 0) }},
	{"SortedSet.Range", "range is empty", func(ctx ctxT, c clientT) (any, error) { return c.SortedSet("z").Range(ctx, 5, 0) }},
	{"SortedSet.RangeByScore", "range is empty", func(ctx ctxT, c clientT) (any, error) { return c.SortedSet("z").RangeByScore(ctx, 9, 1, 0) }},
	{"Stream.Range", "range is empty", func(ctx ctxT, c clientT) (any, error) { return c.Stream("s").Range(ctx, "+", "-", 0) }},
	{"Stream.Range", "", func(ctx ctxT, c clientT) (any, error) { return c.Stream("s").Range(ctx, "(9-1", "10", 0) }},
	{"StreamGroup.Claim", "refused", func(ctx ctxT, c clientT) (any, error) { return claim(ctx, c, 30) }},
	{"StreamGroup.Claim", "refused", func(ctx ctxT, c clientT) (any, error) { return claim(ctx, c, -time.Second) }},
}

func inUpdate(call func(*client.Tx)) func(ctxT, clientT) (any, error) {
	return func(ctx ctxT, c clientT) (any, error) {
		return nil, c.Update(ctx, func(tx *client.Tx) error {
			call(tx)
			return nil
		})
	}
}

func claim(ctx context.Context, c *client.Client, idle time.Duration) (any, error) {
	group := c.Database(2).Stream("s").Group("g")
	if err := group.Create(ctx, "0"); err != nil {
		return nil, err
	}
	return group.Claim(ctx, "consumer", idle, 0)
}

// optionsMistakes lists the fields of Options that can cause a warning.
var optionsMistakes = map[string]func(*client.Options){
	"Options.Credentials": func(o *client.Options) {
		o.Dialer, o.Credentials = struct{ client.Dialer }{o.Dialer}, insecure.NewCredentials()
	},
	"Options.PreferZone": func(o *client.Options) { o.PreferZone = "nowhere" },
	"Options.PreferNode": func(o *client.Options) { o.PreferNode = 4711 },
	"Options.Servers":    func(o *client.Options) { o.Dialer, o.Maps = struct{ client.Dialer }{o.Dialer}, noMaps{} },
}

// exactArguments lists the other calls with arguments, and the other fields of Options. Each of them uses every
// argument as its documentation says, or fails. Check that before you add a name.
var exactArguments = strings.Fields(`
	Options.Timeout Options.ClusterName Options.User Options.Password Options.CallsMax Options.BytesMax Options.Logger Options.Tracer
	Options.Dialer Options.Maps Options.Clock Options.ClusterClock Options.Rand
	New CheckServer GRPCDialer.Dial Client.Submit Client.Outcome
	ConditionError.Is CommandError.Is UnknownOutcomeError.Is
	Client.Append Client.Incr Client.Persist Client.Batch Client.Eval Client.Update Tx.Get Tx.Prefetch
	GetOp AppendOp IncrOp CommandOp Exists Absent VersionIs ValueIs
	Client.Locate Client.GroupByNode
	Client.View View.Get View.MultiGet View.Hash View.List View.Set View.SortedSet View.Stream
	Client.Holder Client.WatchHolder Mirror.Get Client.Publish Client.SubscribePatterns
	Hash.Get Hash.MultiGet Hash.Put Hash.MultiPut Hash.Incr Hash.Delete List.PushLeft List.PushRight
	Set.Add Set.Remove Set.Has SortedSet.Add SortedSet.Incr SortedSet.Remove SortedSet.Score SortedSet.Rank
	Tx.Hash Tx.List Tx.Set Tx.SortedSet Tx.Stream TxHash.Get TxHash.MultiGet TxSet.Has TxSortedSet.Score TxSortedSet.Rank
	Stream.Add Stream.Read Stream.Trim Stream.Group StreamGroup.Create StreamGroup.Read StreamGroup.Ack`)

// publicAPI describes the exported functions, methods and fields of Options that take arguments.
type publicAPI struct {
	// options maps each option to its type, and calls maps each call that takes options to their type.
	options, calls map[string]string
	others         []string
}

func readAPI(t *testing.T) publicAPI {
	api := publicAPI{options: make(map[string]string), calls: make(map[string]string)}
	for field := range reflect.TypeFor[client.Options]().Fields() {
		if field.IsExported() {
			api.others = append(api.others, "Options."+field.Name)
		}
	}
	for _, path := range must(filepath.Glob("*.go")) {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, decl := range file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok && f.Name.IsExported() {
				api.add(f)
			}
		}
	}
	return api
}

func (api *publicAPI) add(f *ast.FuncDecl) {
	lastType := func(list *ast.FieldList) string {
		if list.NumFields() == 0 {
			return ""
		}
		return strings.TrimLeft(types.ExprString(list.List[len(list.List)-1].Type), ".*")
	}
	name := strings.TrimPrefix(lastType(f.Recv)+"."+f.Name.Name, ".")
	switch param, result := lastType(f.Type.Params), lastType(f.Type.Results); {
	case !token.IsExported(name):
	case strings.HasSuffix(result, "Option"):
		api.options[name] = result
	case strings.HasSuffix(param, "Option"):
		api.calls[name] = param
	case param != "" && param != "context.Context":
		api.others = append(api.others, name)
	}
}

func TestEachArgumentHasAnEntry(t *testing.T) {
	api := readAPI(t)
	wantSame := func(table string, got, want []string) {
		for _, name := range slices.Concat(got, want) {
			if slices.Contains(got, name) != slices.Contains(want, name) {
				t.Errorf("%s must be both in the package and in %s, or in neither", name, table)
			}
		}
	}
	wantSame("optionEntries", slices.Collect(maps.Keys(optionEntries)), slices.Collect(maps.Keys(api.options)))
	wantSame("optionCalls", slices.Collect(maps.Keys(optionCalls)), slices.Collect(maps.Keys(api.calls)))
	others := slices.Concat(exactArguments, slices.Collect(maps.Keys(optionsMistakes)))
	for _, e := range mistakeEntries {
		if api.calls[e.name] == "" {
			others = append(others, e.name)
		}
	}
	wantSame("mistakeEntries, optionsMistakes or exactArguments", others, api.others)
}

// recorder collects the texts that a client logs or sends.
type recorder struct {
	// mu guards texts.
	mu    sync.Mutex
	texts []string
}

func (r *recorder) Write(text []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.texts = append(r.texts, string(text))
	return len(text), nil
}

func (r *recorder) all() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.texts)
}

func (r *recorder) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(r, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

type recordedStream struct {
	grpc.ClientStream
	sent *recorder
}

func (s recordedStream) SendMsg(m any) error {
	fmt.Fprint(s.sent, m)
	if batch, ok := m.(*flotillav1.BatchRequest); ok && len(batch.Requests) > 0 && len(batch.Requests[0].Ops) > 0 {
		// The put of an owner is encoded in an argument.
		if c, _ := ownership.Decode(batch.Requests[0].Ops[0].GetRun().GetArgs()); c.Op == ownership.Put {
			put := new(flotillav1.Put)
			fmt.Fprint(s.sent, put.UnmarshalVT(c.Operands[0]), put)
		}
	}
	return s.ClientStream.SendMsg(m)
}

// argumentBench is a node on which each call gets a new client and the same keys.
type argumentBench struct {
	*nodetest.Cluster
	t     *testing.T
	admin *client.Client
}

func withArgumentBench(t *testing.T, test func(*testing.T, argumentBench)) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 1})
		test(t, argumentBench{c, t, c.Client()})
	})
}

func (b argumentBench) options(logs, sent *recorder) client.Options {
	record := func(ctx ctxT, d *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption) (grpc.ClientStream, error) {
		s, err := open(ctx, d, cc, method, o...)
		return recordedStream{s, sent}, err
	}
	dialer := &client.GRPCDialer{Options: []grpc.DialOption{b.DialOption(), grpc.WithChainStreamInterceptor(record)}}
	return client.Options{Servers: b.Servers(), Dialer: dialer, Logger: logs.logger()}
}

// trial is what was observed of a call.
type trial struct {
	result   any
	err      error
	warnings []string
	sent     string
}

// try makes a call twice, so that a repeated warning would show. It returns the first result.
func (b argumentBench) try(call func(context.Context, *client.Client) (any, error)) (r trial) {
	var puts []client.Op
	for i := range 10 {
		puts = append(puts, client.PutOp(fmt.Sprint("k", i), []byte("v")))
	}
	must(b.admin.Batch(b.t.Context(), puts...))
	var logs, sent recorder
	c := must(client.New(b.options(&logs, &sent)))
	defer c.Close()
	r.result, r.err = call(b.t.Context(), c)
	_, _ = call(b.t.Context(), c)
	r.warnings, r.sent = logs.all(), strings.Join(sent.all(), "\n")
	return r
}

func (b argumentBench) tryOptions(call string, options ...any) trial {
	return b.try(optionMistake(call, "", options...).call)
}

// outcomeOf compares a call that has an option with the same call without it.
func outcomeOf(e optionEntry, with, without trial) outcome {
	isSent := e.sent != "" && strings.Contains(with.sent, e.sent) && !strings.Contains(without.sent, e.sent)
	changesResult := e.sent == "" && with.result != without.result
	switch {
	case errors.Is(with.err, client.ErrInvalid):
		return isRefused
	case len(with.warnings) > 0 && with.result == without.result:
		return warns
	case len(with.warnings) > 0:
		return warns + " and changes the result"
	case isSent || changesResult:
		return takesEffect
	}
	return isIgnored
}

func TestEachOptionOfEachCall(t *testing.T) {
	api := readAPI(t)
	withArgumentBench(t, func(t *testing.T, b argumentBench) {
		for _, call := range slices.Sorted(maps.Keys(optionCalls)) {
			without := b.tryOptions(call)
			r := b.tryOptions(call, nil)
			if ignoresNil := len(r.warnings) == 1 && r.result == without.result; len(without.warnings) > 0 || ignoresNil == (call == "Client.Clear") {
				t.Errorf("%s warns of %q without options, and of %q with a nil option; want only one warning of the latter", call, without.warnings, r.warnings)
			}
			for name, e := range optionEntries {
				isReadOptionOfScan := api.options[name] == "ReadOption" && api.calls[call] == "ScanOption"
				if api.options[name] != api.calls[call] && !isReadOptionOfScan {
					continue
				}
				want, isException := exceptions[call+" "+name]
				if !isException {
					want = takesEffect
				}
				r := b.tryOptions(call, e.value)
				if got := outcomeOf(e, r, without); got != want || len(r.warnings) > 1 {
					t.Errorf("%s with %s: the option %s (%v, %q), want that it %s", call, name, got, r.err, r.warnings, want)
				}
				if e.other == nil || isException {
					continue
				}
				if r := b.tryOptions(call, e.value, e.other); len(r.warnings) != 1 && !errors.Is(r.err, client.ErrInvalid) {
					t.Errorf("%s with %s twice: got %v and the warnings %q, want ErrInvalid or one warning", call, name, r.err, r.warnings)
				}
			}
		}
	})
}

func TestEachMistakeIsReportedOnce(t *testing.T) {
	withArgumentBench(t, func(t *testing.T, b argumentBench) {
		for i, e := range mistakeEntries {
			r := b.try(e.call)
			isRight := r.err == nil || errors.Is(r.err, client.ErrNotFound)
			switch e.want {
			case "refused":
				isRight = errors.Is(r.err, client.ErrInvalid) && len(r.warnings) == 0 && must(b.admin.Count(t.Context(), client.Prefix("k"))) == 10
			case "panics":
				isRight = strings.Contains(fmt.Sprint(r.result), e.name+" was called after")
			case "":
				isRight = isRight && len(r.warnings) == 0
			default:
				isRight = isRight && len(r.warnings) == 1 && strings.Contains(r.warnings[0], e.want) && strings.Contains(r.warnings[0], "arguments_test.go:")
			}
			if !isRight {
				t.Errorf("entry %d, %s: got %v and the warnings %q, want %q", i, e.name, r.err, r.warnings, e.want)
			}
		}
		if _, err := client.New(client.Options{Servers: b.Servers(), Timeout: 10}); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("a Timeout without a unit: got %v, want ErrInvalid", err)
		}
		for field, set := range optionsMistakes {
			var logs recorder
			options := b.options(&logs, new(recorder))
			set(&options)
			c := must(client.New(options))
			time.Sleep(time.Second) // In virtual time, this lets the map arrive.
			c.Close()
			if warnings := logs.all(); len(warnings) != 1 || !strings.Contains(warnings[0], field) {
				t.Errorf("a wrong %s caused the warnings %q, want one that names it", field, warnings)
			}
		}
	})
}

// noMaps is a MapSource that never has a map.
type noMaps struct{}

func (noMaps) Current() *shardmap.Map   { return nil }
func (noMaps) Changed() <-chan struct{} { return nil }
func (noMaps) Refresh(uint64)           {}

func TestWarningsGoToTheDefaultLoggerIfNoneIsSet(t *testing.T) {
	var logs recorder
	// SetDefault also redirects package log, and setting the old logger again does not undo that.
	defer log.SetFlags(log.Flags())
	defer log.SetOutput(log.Writer())
	defer slog.SetDefault(slog.Default())
	c := must(client.New(client.Options{Dialer: struct{ client.Dialer }{}, Maps: noMaps{}}))
	defer c.Close()
	slog.SetDefault(logs.logger())
	c.Hash("h", client.Stale(-1))
	c.Database(1).Hash("h", client.Stale(-1))
	if warnings := logs.all(); len(warnings) != 1 {
		t.Errorf("got the warnings %q, want one for both databases", warnings)
	}
}
