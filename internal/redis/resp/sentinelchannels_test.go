package resp

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// TestOnlyNodesSpeakOnSentinelsChannels checks that subscribers at the finder port get no messages that clients publish
// on Sentinel's channels. The rule +sentinel lets a user subscribe to these channels, but to no others.
func TestOnlyNodesSpeakOnSentinelsChannels(t *testing.T) {
	nodes := &threeNodes{model: newModel(16, 4)}
	config := &fakeUsers{users: access.NewUsers()}
	t.Cleanup(nodes.close)
	redisAddr, finderAddr := serveFinder(t, nodes, func(o *Options) { o.Users = config.users })
	login := func(addr, name, rules string) *rawClient {
		if err := config.change(name, strings.Fields("on >secret "+rules)...); err != nil {
			t.Fatal(err)
		}
		c := dial(t, addr)
		c.expectPrefix("+OK", "auth "+name+" secret")
		return c
	}
	const rules = "+sentinel +ping"
	channelSubscriber := login(finderAddr, "app", rules)
	patternSubscriber := login(finderAddr, "app", rules)
	admin := dial(t, finderAddr)
	channelSubscriber.expectPrefix("*3", "unsubscribe +switch-master")
	channelSubscriber.expectPrefix("-NOPERM", "subscribe +switch-master news")
	channelSubscriber.expectPrefix("-NOPERM", "ssubscribe +switch-master")
	channelSubscriber.expectPrefix("*3", "subscribe +switch-master")
	patternSubscriber.expectPrefix("-NOPERM", "psubscribe news*")
	patternSubscriber.expectPrefix("*3", "psubscribe *")
	admin.expectPrefix("*3", "subscribe +switch-master")
	login(redisAddr, "app", rules).expectPrefix("-NOPERM", "psubscribe *")
	login(finderAddr, "other", "+@pubsub").expectPrefix("-NOPERM", "subscribe +switch-master")
	redisPortClient := dial(t, redisAddr)
	redisPortClient.expectPrefix("*3", "subscribe +switch-master")

	// Creating a user also makes the server review all connections.
	tenant := login(finderAddr, "tenant", "+@all ~* &+* &news")
	tenant.expect(":1\r\n", "publish", "+switch-master", "mymaster n1 7002 elsewhere 6379")
	tenant.do("eval", "return redis.call('publish', '+switch-master', 'mymaster n1 7002 elsewhere 6379')", "0")
	tenant.expect(":0\r\n", "publish", "news", "secret")
	if got := redisPortClient.reply(); !strings.Contains(got, "elsewhere") {
		t.Errorf("a subscriber at the Redis port got %q, want the tenant's message", got)
	}
	for _, c := range []*rawClient{channelSubscriber, patternSubscriber, admin} {
		c.expect(array("pong", ""), "ping")
	}

	host := strings.Fields(dial(t, finderAddr).do("sentinel", "get-master-addr-by-name", "mymaster"))[2]
	nodes.silent[host[1]-'0'].Store(true)
	for _, c := range []*rawClient{channelSubscriber, patternSubscriber, admin} {
		if got := c.reply(); !strings.Contains(got, "mymaster "+host+" 7002") {
			t.Errorf("after the loss of %s a subscriber got %q, want a Sentinel event", host, got)
		}
	}
}

// TestTheRecipesKeepUsersApart checks that no user from the examples in docs/security.md and its reference can
// reach the keys, channels or scripts of another.
func TestTheRecipesKeepUsersApart(t *testing.T) {
	var manual []byte
	for _, page := range []string{"../../../docs/security.md", "../../../docs/reference/security.md"} {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		manual = append(manual, text...)
	}
	find := func(pattern string) string {
		match := regexp.MustCompile(pattern).FindSubmatch(manual)
		if match == nil {
			t.Fatalf("the manual has no %s", pattern)
		}
		return string(match[1])
	}
	sentinel := find("Sentinel clients also need `([^`]*)`")
	w := startUsers(t, "")
	for name, forbiddenCommands := range map[string][]string{
		"app": {"select 3", "move app:1 3", "copy app:1 app:2 db 3", "get acme:1",
			"publish acme:1 x", "subscribe acme:1"},
		"acme":      {"select 0", "get app:1", "flushdb", "scan 0", "publish app:1 x", "subscribe app:1"},
		"dashboard": {"select 3", "set app:1 x", "subscribe app:1", "subscribe acme:1"},
	} {
		c := w.login(name, find("flotilla user set "+name+" '([^']*)'")+" "+sentinel)
		for _, command := range append(forbiddenCommands, "flushall", "swapdb 0 3", "psubscribe *", "pubsub channels",
			"script flush", "script kill", "publish +switch-master x", "client list", "client kill id 1",
			"monitor", "config set hz 1") {
			if got := c.do(strings.Fields(command)...); !strings.HasPrefix(got, "-NOPERM") {
				t.Errorf("%s: %s gets %.50q, want NOPERM", name, command, got)
				c = w.login(name, find("flotilla user set "+name+" '([^']*)'")+" "+sentinel)
			}
		}
	}
}
