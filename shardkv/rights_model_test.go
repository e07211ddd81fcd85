package shardkv

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// grant allows all commands on the keys that match one pattern in some databases. rights is R, W or RW.
type grant struct {
	// databases is nil if the grant applies to all databases.
	databases []int
	rights    string
	pattern   string
}

// grants models a user's rights, independently of package access.
type grants []grant

// allows reports whether a single grant gives all the given rights (R, W or RW) for a key. No user has rights to a
// page, which is a stored part of a large value.
func (userGrants grants) allows(rights string, stored []byte) bool {
	db, name := keyname.Split(stored)
	return !keyname.IsHidden(stored) && slices.ContainsFunc(userGrants, func(g grant) bool {
		matches, _ := path.Match(g.pattern, string(name))
		return matches && strings.Contains(g.rights, rights) && (g.databases == nil || slices.Contains(g.databases, db))
	})
}

// rules returns ACL rules with one selector for each grant. No selector allows channels, so the user is never
// unrestricted.
func (userGrants grants) rules() []string {
	rules := []string{"on"}
	for _, g := range userGrants {
		databases := "alldbs"
		if g.databases != nil {
			databases = "db=" + strings.ReplaceAll(strings.Trim(fmt.Sprint(g.databases), "[]"), " ", ",")
		}
		rules = append(rules, fmt.Sprintf("(+@all %s %%%s~%s)", databases, g.rights, g.pattern))
	}
	return rules
}

// testCaller is a gRPC client whose user can change.
type testCaller struct {
	user         atomic.Pointer[access.User]
	refusalCount atomic.Int64
}

func (c *testCaller) User() *access.User            { return c.user.Load() }
func (c *testCaller) Name() string                  { return c.User().Name }
func (c *testCaller) RecordRefusal(*access.Refusal) { c.refusalCount.Add(1) }

// tenantFixture holds two groups with the keys of three tenants in three databases, and a client that acts as a user.
type tenantFixture struct {
	*txnGroups
	*rand.Rand
	caller testCaller
	grants grants

	// keys holds the stored names of all keys.
	keys [][]byte
	// nameableKeys holds the keys that requests may name. The other keys have their secret in their name, so a
	// response that merely repeated the name would look like a leak.
	nameableKeys [][]byte
	// secrets maps each key to its secret: a unique number in its value, by which the test detects leaks.
	secrets map[string]string
	// knownVersions holds the version of each key, and of each page of pagedList.
	knownVersions map[string]uint64
	// pages holds the stored names of the pages of pagedList.
	pages [][]byte
}

// pagedList is the only key that is not a string.
const pagedList = "c:list"

func withTenants(t *testing.T, test func(t *testing.T, w *tenantFixture)) {
	t.Helper()
	withTxnGroups(t, func(t *testing.T, p *txnGroups) {
		w := &tenantFixture{txnGroups: p, Rand: rand.New(rand.NewPCG(1, 0)), secrets: make(map[string]string), knownVersions: make(map[string]uint64)}
		p.participant.level.Store(protocol.Highest)
		p.home.level.Store(protocol.Highest)
		time.Sleep(time.Second)
		// addKey creates a key. It replaces MARK in the name with the key's secret.
		addKey := func(db int, name string) {
			secret := fmt.Sprint(7301_0000_0000_00 + w.Int64N(1e10))
			key := keyname.InDatabase(db, []byte(strings.ReplaceAll(name, "MARK", secret)))
			w.keys = append(w.keys, key)
			w.secrets[string(key)] = secret
			if !strings.Contains(name, "MARK") {
				w.nameableKeys = append(w.nameableKeys, key)
			}
			w.resetKey(key)
		}
		for db := range 3 {
			for _, tenant := range []string{"a:", "b:", "c:"} {
				for _, name := range []string{"1", "2", "3", "MARK", "MARK", "xMARK"} {
					addKey(db, tenant+name)
				}
			}
		}
		addKey(0, "\xff\xffMARK") // This key sorts after all reserved names.
		addKey(0, pagedList)
		test(t, w)
	})
}

func oneOf[T any](w *tenantFixture, choices ...T) T { return choices[w.IntN(len(choices))] }

func shardOf(key []byte) shardmap.ShardID { return shardmap.Shard(key, 4) }

// setUser makes the caller the user "app" with the given rules. It also creates a user "root" with all rights.
func (w *tenantFixture) setUser(rules ...string) {
	w.Helper()
	users := w.home.server.interpreter.Users
	m := &shardmap.Map{Access: shardmap.Access{Revision: users.Table().Revision + 1}}
	for name, rules := range map[string][]string{"app": rules, "root": {"on", "+@all", "~*", "&*"}} {
		stored, err := access.Edit(name, "", rules)
		if err != nil {
			w.Fatalf("%q: %v", rules, err)
		}
		m.Access.Users = append(m.Access.Users, shardmap.User{Name: name, Rules: stored, Revision: m.Access.Revision})
	}
	users.Follow(m)
	w.participant.server.interpreter.Users.Follow(m)
	w.caller.user.Store(users.Table().User("app"))
}

func (w *tenantFixture) setRandomUser() {
	w.grants = nil
	for range 1 + w.IntN(5) {
		w.grants = append(w.grants, grant{oneOf(w, nil, nil, []int{0}, []int{1}, []int{0, 2}), oneOf(w, "R", "W", "RW"),
			oneOf(w, "a:*", "b:*", "c:*", "*", "*", "?:1", "b:2", "a:x*", "b:?")})
	}
	w.setUser(w.grants.rules()...)
}

func (w *tenantFixture) callerContext() context.Context {
	return access.WithCaller(w.Context(), &w.caller)
}

// asUser sends a request as the caller.
func (w *tenantFixture) asUser(q *flotillav1.Request) *flotillav1.Response {
	w.Helper()
	b := w.ownerOf(shardmap.ShardID(q.Shard))
	q.Group = uint64(b.id)
	refusalsBefore := w.caller.refusalCount.Load()
	r, err := b.server.Do(w.callerContext(), proto.CloneOf(q))
	if err != nil || r.Id != q.Id {
		w.Fatalf("%v got %v, %v", q, r, err)
	}
	if isRecorded := w.caller.refusalCount.Load() > refusalsBefore; isRecorded != isNoPerm(r) {
		w.Fatalf("got the answer %v to %v; want a refusal to be recorded exactly if the answer is NOPERM", r, q)
	}
	return r
}

func isNoPerm(r *flotillav1.Response) bool {
	return strings.HasPrefix(r.Message, "NOPERM") && r.Refusal.GetKind() == refusals.Denied
}

func inShard(shard shardmap.ShardID, ops ...*flotillav1.Op) *flotillav1.Request {
	return &flotillav1.Request{Id: 9, Shard: uint64(shard), Ops: ops}
}

func scanOp(s *flotillav1.Scan) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: s}}
}

// resetKey resets a key to its original value, which contains its secret.
func (w *tenantFixture) resetKey(key []byte) {
	w.Helper()
	secret := w.secrets[string(key)]
	if string(key) != pagedList {
		w.knownVersions[string(key)] = w.wantCode(w.do(inShard(shardOf(key), wirePut(string(key), secret))), flotillav1.Code_OK).Results[0].Version
		return
	}
	versionsBefore, element := w.versions(), secret+strings.Repeat("_", 3000)
	w.wantCode(w.do(w.numberedRequest(shardOf(key), wireRun("del", pagedList), wireRun("rpush", pagedList, element, element, element, element))), flotillav1.Code_OK)
	for _, page := range w.pages {
		delete(w.knownVersions, string(page))
	}
	w.pages = nil
	for name, version := range w.versions() {
		if _, existed := versionsBefore[name]; keyname.IsPage([]byte(name)) && !existed {
			w.pages = append(w.pages, []byte(name))
			w.knownVersions[name] = version
		} else if name == pagedList {
			w.knownVersions[name] = version
		}
	}
	slices.SortFunc(w.pages, bytes.Compare)
	if len(w.pages) == 0 {
		w.Fatal("the list has no pages")
	}
}

// versions returns the version of each stored name.
func (w *tenantFixture) versions() map[string]uint64 {
	versions := make(map[string]uint64, len(w.knownVersions))
	reservedPrefix, _ := keyname.ReservedRange()
	for shard := range shardmap.ShardID(4) {
		q := inShard(shard, scanOp(&flotillav1.Scan{KeysOnly: true}), scanOp(&flotillav1.Scan{KeysOnly: true, Prefix: reservedPrefix}))
		for _, result := range w.wantCode(w.do(q), flotillav1.Code_OK).Results {
			for _, p := range result.Pairs {
				versions[string(p.Key)] = p.Version
			}
		}
	}
	return versions
}

// changedKeys returns the keys that have changed since the last call, and restores them.
func (w *tenantFixture) changedKeys() (keys [][]byte) {
	current := w.versions()
	for name := range current {
		if _, known := w.knownVersions[name]; !known && !keyname.IsHidden([]byte(name)) {
			w.Fatalf("there is a new key %q", name)
		}
	}
	differs := func(name []byte) bool { return current[string(name)] != w.knownVersions[string(name)] }
	for _, key := range w.keys {
		hasChangedPage := string(key) == pagedList && slices.ContainsFunc(w.pages, differs)
		if differs(key) || hasChangedPage {
			keys = append(keys, key)
			w.resetKey(key)
		}
	}
	return keys
}

// leakedKey returns a key whose secret appears in m although the user may not read the key. It returns nil
// if there is none.
func (w *tenantFixture) leakedKey(m proto.Message) []byte {
	text := fmt.Sprint(m)
	for _, key := range w.keys {
		if strings.Contains(text, w.secrets[string(key)]) && !w.grants.allows("R", key) {
			return key
		}
	}
	return nil
}

// randomRange returns the bounds of a random range. isUnusual is true if they may be reserved names, or lie in
// different databases.
func (w *tenantFixture) randomRange() (start, end, prefix []byte, isUnusual bool) {
	db := oneOf(w, 0, 0, 1, 2)
	bound := func() []byte {
		return keyname.InDatabase(db, []byte(oneOf(w, "\x00", "a:2", "b", "b:3", "c:", "\xff", "\xff\xff")))
	}
	prefix = keyname.InDatabase(db, []byte(oneOf(w, "", "", "", "a", "a:", "b:", "b:2", "c:", "\xff")))
	if w.IntN(3) == 0 {
		start = bound()
	}
	if w.IntN(3) == 0 {
		end = bound()
	}
	if w.IntN(4) != 0 {
		return start, end, prefix, false
	}
	reservedStart, reservedEnd := keyname.ReservedRange()
	pagesStart, _ := keyname.PageRange()
	names := [][]byte{nil, nil, reservedStart, reservedEnd, reservedStart[:len(reservedStart)-1], pagesStart, w.pages[0], keyname.OtherDatabasesPrefix(), keyname.InDatabase(1, nil), keyname.InDatabase(2, []byte("b")),
		keyname.InDatabase(keyname.DatabaseCount, nil), keyname.InDatabase(0, reservedStart)}
	return oneOf(w, names...), oneOf(w, append(names, nil, nil, nil, nil, end)...), oneOf(w, append(names, nil, nil, nil, nil, prefix)...), true
}
