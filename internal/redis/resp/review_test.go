package resp

import (
	"context"
	"crypto/x509"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// fakeUsers is a fake config group that stores users.
type fakeUsers struct {
	users  *access.Users
	mu     sync.Mutex
	stored shardmap.Access

	// unnamedCount counts the calls of SawUnnamed, which reports a client that uses the default user without a
	// password.
	unnamedCount atomic.Int32
}

// change sets the rules of a user, as if a client of another node had asked for it. Without rules, it deletes the user.
func (k *fakeUsers) change(name string, rules ...string) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	oldRules := ""
	users := slices.DeleteFunc(slices.Clone(k.stored.Users), func(u shardmap.User) bool {
		if u.Name == name {
			oldRules = u.Rules
		}
		return u.Name == name
	})
	k.stored.Revision++
	if len(rules) > 0 {
		newRules, err := access.Edit(name, oldRules, rules)
		if err != nil {
			return err
		}
		users = append(users, shardmap.User{Name: name, Rules: newRules, Revision: k.stored.Revision})
	}
	k.stored.Users = users
	k.users.Follow(&shardmap.Map{Access: k.stored})
	return nil
}

func (k *fakeUsers) ChangeAccess(_ context.Context, r *flotillav1.ChangeAccessRequest) (*flotillav1.ChangeAccessResponse, error) {
	if set := r.GetSetUser(); set != nil {
		var rules []string
		for _, rule := range set.Rules {
			rules = append(rules, string(rule))
		}
		return new(flotillav1.ChangeAccessResponse), k.change(string(set.Name), rules...)
	}
	return &flotillav1.ChangeAccessResponse{Deleted: 1}, k.change(string(r.GetDeleteUsers().Names[0]))
}

func (k *fakeUsers) GetAccessRecord(context.Context, *flotillav1.GetAccessRecordRequest) (*flotillav1.AccessRecord, error) {
	return new(flotillav1.AccessRecord), nil
}

func (k *fakeUsers) SawUnnamed(*x509.Certificate, net.Addr) { k.unnamedCount.Add(1) }

// userRecorder is a model that records the user of each command.
type userRecorder struct {
	*model
	mu sync.Mutex
	// seen has the name and the user of each command.
	seen []string
}

func (m *userRecorder) NewLane() Lane { return opsLane(m.Submit) }

func (m *userRecorder) Submit(req *flotillav1.Request, done func(*flotillav1.Response, error)) {
	m.mu.Lock()
	for _, op := range req.Ops {
		if run := op.GetRun(); run != nil {
			m.seen = append(m.seen, string(run.Args[0])+" "+run.User)
		}
	}
	m.mu.Unlock()
	m.model.Submit(req, done)
}

// aclServer is a server with users, and a client that is logged in as the default user.
type aclServer struct {
	*Server
	t      *testing.T
	config *fakeUsers
	model  *userRecorder
	names  *fakeNames
	admin  *rawClient
}

// startUsers starts an aclServer. password is Options.Password.
func startUsers(t *testing.T, password string) *aclServer {
	w := &aclServer{t: t, config: &fakeUsers{users: access.NewUsers()}, model: &userRecorder{model: newModel(16, 2)},
		names: &fakeNames{changes: make(chan Change), handled: make(chan struct{})}}
	t.Cleanup(w.model.close)
	w.Server = start(t, w.model, func(o *Options) { o.Users, o.Access, o.Names, o.Password = w.config.users, w.config, w.names, password })
	w.admin = dial(t, w.Addr().String())
	return w
}

func (w *aclServer) set(name, rules string) {
	w.t.Helper()
	if err := w.config.change(name, strings.Fields(rules)...); err != nil {
		w.t.Fatal(err)
	}
}

// login creates a user, and returns a client that is logged in as that user.
func (w *aclServer) login(name, rules string) *rawClient {
	w.t.Helper()
	w.set(name, "reset on >secret "+rules)
	c := dial(w.t, w.Addr().String())
	c.expect("+OK\r\n", "auth", name, "secret")
	return c
}

// expectPrefix sends a command, and checks that its reply begins with want.
func (c *rawClient) expectPrefix(want, command string) {
	c.t.Helper()
	if got := c.do(strings.Fields(command)...); !strings.HasPrefix(got, want) {
		c.t.Errorf("%s: got %q, want %q", command, got, want)
	}
}

func TestCommandsAreCheckedWhenTheyArrive(t *testing.T) {
	w := startUsers(t, "")
	w.admin.do("mset", "other", "1", "app:1", "2", "shared", "3")
	c := w.login("app", "+@all -incr ~app:* %R~shared &news db=0,2")
	for _, row := range [][2]string{
		{"$1\r\n2", "get app:1"}, {"$1\r\n3", "get shared"}, {"-NOPERM", "get other"}, {"-NOPERM", "set shared x"}, {"-NOPERM", "mget app:1 other"},
		{"-NOPERM", "incr app:1"}, {"-NOPERM", "once id 60 incr app:1"}, {"-NOPERM", "once id 60 del other"}, {"-NOPERM", "watch other"},
		{"-NOPERM", "publish other x"}, {":0", "publish news x"}, {"-NOPERM", "flushdb"}, {"-NOPERM", "flushall"}, {"-NOPERM", "select 1"},
		{"-NOPERM", "copy app:1 app:2 db 1"}, {"-NOPERM", "move app:1 1"}, {"-ERR BY option", "sort app:l by w*"}, {"-NOPERM", "blpop other 0"},
		{"+OK", "multi"}, {"+QUEUED", "set app:1 x"}, {"-NOPERM", "set other x"}, {"-EXECABORT", "exec"},
	} {
		c.expectPrefix(row[0], row[1])
	}
	w.admin.expect(array("1", "2", "3"), "mget", "other", "app:1", "shared")
	if log := w.users.Log.Entries(); log[0].Object != "other" || log[0].Context != access.ContextMulti || !strings.Contains(log[0].Client, "user=app") {
		t.Errorf("the last refusal is %+v, want the key other, inside MULTI, by the user app", log[0])
	}
}

func TestATransactionIsCheckedInItsDatabaseAndAtExec(t *testing.T) {
	w := startUsers(t, "")
	c := w.login("app", "+@connection +@transaction (+set ~* db=2)")
	for _, row := range [][2]string{{"-NOPERM", "set k v"}, {"+OK", "multi"}, {"+QUEUED", "select 2"}, {"+QUEUED", "set k v"}, {"*2\r\n+OK\r\n+OK", "exec"},
		{"+OK", "multi"}, {"+QUEUED", "set k late"}} {
		c.expectPrefix(row[0], row[1])
	}
	w.set("app", "clearselectors")
	c.expectPrefix("*1\r\n-NOPERM ACLs rules changed", "exec")
	w.admin.do("select", "2")
	w.admin.expectPrefix("$1\r\nv", "get k")
}

func TestCommandsForLeadersNameTheUser(t *testing.T) {
	w := startUsers(t, "")
	c := w.login("app", "+@all ~app:*")
	c.do("hset", "app:h", "f", "v")
	c.do("eval", "return 1", "0")
	c.send(array("blpop", "app:l", "0"))
	wait.For(t, "the client waits", func() bool { return w.blocked.blockedCount() == 1 })
	w.admin.do("rpush", "app:l", "x")
	c.reply()
	w.model.mu.Lock()
	defer w.model.mu.Unlock()
	seen := slices.DeleteFunc(slices.Clone(w.model.seen), func(s string) bool { return strings.HasPrefix(s, "type") || strings.HasPrefix(s, "xinfo") })
	if want := []string{"hset app", "eval app", "blpop app", "rpush ", "blpop app"}; !slices.Equal(seen, want) {
		t.Errorf("the leader got %q, want %q", seen, want)
	}
}

func TestListingsHaveOnlyReadableKeys(t *testing.T) {
	w := startUsers(t, "")
	var want []string
	for i := range 300 {
		w.admin.do("mset", fmt.Sprint("a:", i), "v", fmt.Sprint("m:", i), "v", fmt.Sprint("w:", i), "v", fmt.Sprint("x:", i), "v")
		want = append(want, fmt.Sprint("m:", i))
		if i%10 == 7 {
			want = append(want, fmt.Sprint("x:", i))
		}
	}
	slices.Sort(want)
	c := w.login("app", "+@all %R~m:* %W~w:* ~x:*7 (~a:* db=1)")
	keysIn := func(reply string) (keys []string) {
		return slices.DeleteFunc(strings.Fields(reply), func(s string) bool { return !strings.Contains(s, ":") })
	}
	var scanned []string
	for cursor := ""; cursor != "0"; {
		r := c.do("scan", "0"+cursor, "count", "3")
		cursor = strings.Fields(r)[2]
		scanned = append(scanned, keysIn(r)...)
	}
	for command, got := range map[string][]string{"SCAN": scanned, "KEYS": keysIn(c.do("keys", "*"))} {
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("%s has %d keys, want %d: %.100q", command, len(got), len(want), got)
		}
	}
	c.expect(":330\r\n", "dbsize")
	for range 30 {
		if key := keysIn(c.do("randomkey")); len(key) != 1 || !slices.Contains(want, key[0]) {
			t.Fatalf("RANDOMKEY returned %q, want one readable key", key)
		}
	}
}

func TestClientsAreNotifiedOnlyOfReadableKeys(t *testing.T) {
	w := startUsers(t, "")
	const rules = "+@all &* ~app:* (~* db=1)"
	cacher, listener, monitor := w.login("a", rules), w.login("b", rules), w.login("c", rules)
	cacher.do("hello", "3")
	cacher.expect("+OK\r\n", "client", "tracking", "on", "bcast")
	listener.do("psubscribe", "__keyevent*")
	monitor.do("monitor")
	w.names.report(KeyDeleted, "other", "app:1")
	w.admin.do("set", "other", "secret")
	w.admin.do("eval", "return 1", "0", "secret")
	w.admin.do("set", "app:1", "v")
	cacher.expectInvalidations("app:1")
	for _, c := range []*rawClient{listener, monitor} {
		if got := c.reply(); !strings.Contains(got, "app:1") {
			t.Errorf("the client first got %q, want a message about app:1", got)
		}
	}
}

func TestChangedRightsApplyToOpenConnections(t *testing.T) {
	// Each key is a change of the rules that must disconnect a client that has sent the command. "" deletes the user.
	for change, command := range map[string]string{"off": "ping", "resetpass >other": "ping", "": "ping", "resetchannels &other": "subscribe news", "-subscribe": "subscribe news", "-monitor": "monitor"} {
		t.Run(change, func(t *testing.T) {
			w := startUsers(t, "")
			c, bystander := w.login("app", "+@all &news"), w.login("other", "+@all &news")
			c.do(strings.Fields(command)...)
			bystander.do("subscribe", "news")
			w.set("app", change)
			if rest := c.rest(); rest != "" {
				t.Errorf("the client got %q, want only the end of the connection", rest)
			}
			bystander.expect(array("pong", ""), "ping")
		})
	}
	w := startUsers(t, "")
	c := w.login("app", "+@all ~*")
	c.send(array("blpop", "queue", "0"))
	wait.For(t, "the client waits", func() bool { return w.blocked.blockedCount() == 1 })
	w.set("app", "resetkeys ~other >second")
	if got := c.reply(); !strings.HasPrefix(got, "-NOPERM") {
		t.Errorf("the blocked client got %q, want NOPERM", got)
	}
	c.expectPrefix("-NOPERM", "get queue")
	c.expectPrefix("$-1", "get other")
}

func TestAClientThatChangesItsOwnUser(t *testing.T) {
	w := startUsers(t, "")
	c := w.login("app", "+@all")
	twin := dial(t, w.Addr().String())
	twin.do("auth", "app", "secret")
	c.expectPrefix("+OK", "acl setuser app resetpass >new")
	twin.rest()
	w.set("other", "on")
	c.expectPrefix("+PONG", "ping")
	c.expectPrefix(":1", "acl deluser app")
	c.rest()
}

func TestThePasswordOfDefault(t *testing.T) {
	w := startUsers(t, "flag")
	w.admin.expectPrefix("-NOAUTH", "ping")
	w.admin.expectPrefix("-WRONGPASS", "auth default other")
	w.admin.expectPrefix("+OK", "auth flag")
	if list := w.admin.do("acl", "list"); strings.Contains(list, "nopass") {
		t.Errorf("ACL LIST is %q, want the default user to have a password", list)
	}
	w.set("default", "-flushall")
	w.admin.expectPrefix("-NOPERM", "flushall")
	dial(t, w.Addr().String()).expectPrefix("-NOAUTH", "ping")
	w.set("default", ">own")
	w.admin.rest()
	c := dial(t, w.Addr().String())
	c.expectPrefix("-WRONGPASS", "auth flag")
	c.expectPrefix("+OK", "auth own")
	c.expectPrefix("+RESET", "reset")
	c.expectPrefix("-NOAUTH", "ping")
}

// TestAClientThatCameBeforeTheUsers covers a node that is joining a cluster. Its default user has no password until the
// first shard map arrives.
func TestAClientThatCameBeforeTheUsers(t *testing.T) {
	for _, firstAccess := range []shardmap.Access{{Revision: 1, Enforced: true}, {Revision: 1, Users: []shardmap.User{{Name: "default", Rules: "off", Revision: 1}}}} {
		w := startUsers(t, "")
		w.admin.expectPrefix("+PONG", "ping")
		w.users.Follow(&shardmap.Map{Access: firstAccess})
		w.admin.rest()
		dial(t, w.Addr().String()).expectPrefix("-NOAUTH", "ping")
	}
}

func TestTheSlowLogHidesKeys(t *testing.T) {
	w := startUsers(t, "")
	w.stats.slowLog.Add(slowCommand{
		call:   callInfo{cmd: w.commands.find([]byte("get")), argCount: 2, firstArg: []byte("other")},
		client: &net.TCPAddr{},
	})
	for rules, wantsKey := range map[string]bool{"+@all ~app:*": false, "+@all ~* db=1": false, "+slowlog %R~*": true} {
		if got := w.login("app", rules).do("slowlog", "get", "-1"); strings.Contains(got, "other") != wantsKey {
			t.Errorf("with %s the log is %q, want the key shown: %v", rules, got, wantsKey)
		}
	}
}

func TestTrackingHidesOtherDatabases(t *testing.T) {
	w := startUsers(t, "")
	c := w.login("tenant", "+@all ~* db=0")
	c.do("hello", "3")
	c.expect("+OK\r\n", "client", "tracking", "on")
	c.do("get", "k")
	// This change is in database 3.
	w.names.report(KeyDeleted, "k")
	c.expectInvalidations()
	// The client must still be told that its copy is stale, even if it may no longer read the key.
	w.set("tenant", "resetdbs")
	w.trackers.InvalidateKey(0, "k")
	c.expectInvalidations("k")
}

func TestOpenConnectionsStayInTheRecordOfClients(t *testing.T) {
	w := startUsers(t, "")
	w.set("app", "on >secret")
	namedClient := dial(t, w.Addr().String())
	namedClient.expectPrefix("+PONG", "ping")
	namedClient.expectPrefix("+OK", "auth app secret")
	w.admin.expectPrefix("+PONG", "ping")
	w.config.unnamedCount.Store(0)
	w.reportDefaultUsers()
	if n := w.config.unnamedCount.Load(); n != 1 {
		t.Errorf("%d connections are recorded again, want 1", n)
	}
}

// TestNoPasswordMatchesAHashOfZeros checks that no password matches a hash of zeros. An operator may use that hash to
// lock an account.
func TestNoPasswordMatchesAHashOfZeros(t *testing.T) {
	w := startUsers(t, "")
	w.set("default", "#"+strings.Repeat("0", 64))
	dial(t, w.Addr().String()).expectPrefix("-NOAUTH", "ping")
}
