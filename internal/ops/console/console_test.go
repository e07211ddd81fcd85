package console

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// fakeCluster has three nodes, the config group and two data groups.
type fakeCluster struct {
	mu sync.Mutex
	// down is true if the third node is down.
	down bool
	// err is returned by every call except Explain.
	err error
	// configErr is returned by the calls that need the config group.
	configErr error
	// polls counts the calls of GetStatus.
	polls int
}

func (f *fakeCluster) set(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

func (f *fakeCluster) pollCount() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.polls
}

func (f *fakeCluster) failure() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return cmp.Or(f.err, f.configErr)
}

func (f *fakeCluster) GetStatus(context.Context, *flotillav1.GetStatusRequest) (*flotillav1.ClusterStatus, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.polls++
	if f.err != nil {
		return nil, f.err
	}
	s := &flotillav1.ClusterStatus{ClusterId: "c", Loads: []*flotillav1.GroupLoad{{Group: 2, Shards: []*flotillav1.ShardLoad{
		{Shard: 1, ReadsPerS: 1234, HotKeys: []*flotillav1.HotKey{{Key: []byte("<img src=x>"), Share: 0.5}}}}}}}
	for id := uint64(1); id <= 3; id++ {
		n := &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: id, Name: "n" + string(rune('0'+id)), State: "up"}}
		if id == 3 && f.down {
			n.Node.State = "down"
		}
		s.Nodes = append(s.Nodes, n)
	}
	for id := uint64(1); id <= 3; id++ {
		s.Groups = append(s.Groups, &flotillav1.GroupStatus{Id: id, LeaderNode: 1})
	}
	return s, nil
}

func (f *fakeCluster) ListMoves(context.Context, *flotillav1.ListMovesRequest) (*flotillav1.ListMovesResponse, error) {
	return new(flotillav1.ListMovesResponse), f.failure()
}

func (f *fakeCluster) ListCopies(context.Context, *flotillav1.ListCopiesRequest) (*flotillav1.ListCopiesResponse, error) {
	return new(flotillav1.ListCopiesResponse), f.failure()
}

func (f *fakeCluster) ListEvents(context.Context, *flotillav1.ListEventsRequest) (*flotillav1.ListEventsResponse, error) {
	return new(flotillav1.ListEventsResponse), f.failure()
}

func (f *fakeCluster) Explain(_ context.Context, r *flotillav1.ExplainRequest) (*flotillav1.Explanation, error) {
	if r.GetShard() != 7 {
		return nil, errors.New("there is no such thing")
	}
	return &flotillav1.Explanation{Subject: "shard 7"}, nil
}

func serve(t *testing.T, cluster *fakeCluster, keyNames bool) (*Console, string) {
	c := New(Options{Cluster: cluster, Copies: cluster, NewObserver: func() Observer { return cluster }, Map: func() *shardmap.Map { return &shardmap.Map{Shards: make([]shardmap.Assignment, 4)} }, Name: "n1", PagesMax: 10,
		MayShowKeyNames: func(*http.Request) bool { return keyNames }})
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", c.ServePage)
	c.AddTo(mux)
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	t.Cleanup(c.Close)
	return c, server.URL
}

// page reads server-sent events.
type page struct {
	t     *testing.T
	lines *bufio.Scanner
	close func()
	state any
}

func openPage(t *testing.T, url string) *page {
	ctx, stop := context.WithTimeout(t.Context(), wait.Deadline)
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/console/live", nil)
	if err != nil {
		t.Fatal(err)
	}
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	lines := bufio.NewScanner(response.Body)
	lines.Buffer(nil, 1<<20)
	p := &page{t: t, lines: lines, close: func() { stop(); response.Body.Close() }}
	t.Cleanup(p.close)
	return p
}

// next reads an event and returns its name.
func (p *page) next() (event string) {
	for p.lines.Scan() {
		name, text, _ := strings.Cut(p.lines.Text(), ": ")
		switch name {
		case "event":
			event = text
		case "data":
			if event == "state" {
				p.state = nil
			}
			p.state = merge(p.state, decoded(p.t, []byte(text)))
			return event
		}
	}
	p.t.Fatalf("the stream ended: %v", p.lines.Err())
	return ""
}

func (p *page) summary() string {
	return p.state.(map[string]any)["health"].(map[string]any)["summary"].(string)
}

// nextSummary reads events until the summary changes, and returns the name of the last one.
func (p *page) nextSummary() (event string) {
	for before := p.summary(); p.summary() == before; {
		event = p.next()
	}
	return event
}

// TestLive checks that open pages get the state first and then its changes, and that polling stops when they close.
func TestLive(t *testing.T) {
	cluster := new(fakeCluster)
	_, url := serve(t, cluster, false /* keyNames */)
	first, second := openPage(t, url), openPage(t, url)
	for _, p := range []*page{first, second} {
		if event := p.next(); event != "state" || p.summary() != "All 2 groups serve, and all 3 nodes are up." {
			t.Fatalf("got the first event %s with the summary %q, want the state of a healthy cluster", event, p.summary())
		}
	}
	if text := string(encode(first.state)); strings.Contains(text, "img") || !strings.Contains(text, `"share":50`) {
		t.Errorf("the page must have the hot key without its name: %s", text)
	}
	cluster.set(func() { cluster.down = true })
	for _, p := range []*page{first, second} {
		if event := p.nextSummary(); event != "change" || p.summary() != "All 2 groups serve. n3 has been down for a few seconds." {
			t.Errorf("after a node went down, got the event %s with the summary %q, want a change that reports it", event, p.summary())
		}
	}
	cluster.set(func() { cluster.err = errors.New("no idea") })
	if first.nextSummary(); !strings.Contains(first.summary(), "cannot tell how the cluster is: no idea") {
		t.Errorf("after the status has failed, got the summary %q, want the error", first.summary())
	}

	first.close()
	second.close()
	// Wait until the node has stopped polling.
	for idleSince, polls := time.Now(), cluster.pollCount(); time.Since(idleSince) < 2*pollEvery; time.Sleep(pollEvery / 10) {
		if pollsNow := cluster.pollCount(); pollsNow != polls {
			idleSince = time.Now()
			polls = pollsNow
		}
	}
	if event := openPage(t, url).next(); event != "state" {
		t.Errorf("a page that was opened later got the event %q first, want the state", event)
	}
}

func TestKeyNames(t *testing.T) {
	_, url := serve(t, new(fakeCluster), true /* keyNames */)
	p := openPage(t, url)
	p.next()
	if text := string(encode(p.state)); !strings.Contains(text, `\u003cimg src=x\u003e`) {
		t.Errorf("the page does not have the name of the hot key: %s", text)
	}
}

// TestReload checks that a reloaded page gets the loads at once, although not every poll requests them.
func TestReload(t *testing.T) {
	cluster := new(fakeCluster)
	options := Options{Cluster: cluster, Copies: cluster, NewObserver: func() Observer { return cluster }, Map: func() *shardmap.Map { return nil }}
	for range 2 {
		if s := newObserver(options).poll(t.Context(), new(State)); len(s.Loads) != 1 {
			t.Errorf("got the loads %v, want one", s.Loads)
		}
	}
}

func TestEachPartKnowsItsAge(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cluster, failure := new(fakeCluster), errors.New("no leader")
		o := newObserver(Options{Cluster: cluster, Copies: cluster, NewObserver: func() Observer { return cluster }, Map: func() *shardmap.Map { return nil }})
		s, began := new(State), time.Now().UnixMilli()
		for _, step := range []struct {
			what           string
			err, configErr error
			after          time.Duration
			want           Outdated
		}{
			{"no status at first", failure, nil, 0, Outdated{Status: Never, Queue: Never, Events: Never}},
			{"no config group at first", nil, failure, 0, Outdated{Queue: Never, Events: Never}},
			{"all answer", nil, nil, 0, Outdated{}},
			{"an election", nil, failure, time.Second, Outdated{}},
			{"no quorum", nil, failure, 9 * time.Second, Outdated{Queue: began, Events: began}},
			{"no status", failure, nil, time.Second, Outdated{Status: began + 10_000, Queue: began, Events: began}},
			{"all answer again", nil, nil, time.Second, Outdated{}},
		} {
			cluster.err, cluster.configErr = step.err, step.configErr
			time.Sleep(step.after)
			if s = o.poll(t.Context(), s); s.Outdated != step.want {
				t.Errorf("%s: got %+v, want %+v", step.what, s.Outdated, step.want)
			}
		}
	})
}

// slowEvents is a cluster whose events take a while to arrive.
type slowEvents struct {
	fakeCluster
	delay time.Duration
}

func (s *slowEvents) ListEvents(ctx context.Context, r *flotillav1.ListEventsRequest) (*flotillav1.ListEventsResponse, error) {
	return &flotillav1.ListEventsResponse{Events: []*flotillav1.Event{{Id: r.After + 1}}}, tick.Sleep(ctx, s.delay)
}

// After a gap, there may be too many events for the usual timeout on a long link.
func TestTheEventsCatchUp(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cluster := new(slowEvents)
		o := newObserver(Options{Cluster: cluster, Copies: cluster, NewObserver: func() Observer { return cluster }, Map: func() *shardmap.Map { return nil }})
		s := o.poll(t.Context(), new(State))
		time.Sleep(time.Minute)
		cluster.delay = time.Second
		if s = o.poll(t.Context(), s); len(s.Events) != 2 || s.Outdated.Events != 0 {
			t.Errorf("got the events %v with %+v, want two that are current", s.Events, s.Outdated)
		}
	})
}

func TestLocate(t *testing.T) {
	_, url := serve(t, new(fakeCluster), false /* keyNames */)
	answer := func(shown, key string) string {
		return fmt.Sprintf(`{"key":%s,"shards":[%d,`, encode(shown), shardmap.Shard([]byte(key), 4))
	}
	for body, want := range map[string]string{
		"stock":                      answer("stock", "stock"),
		"'a'":                        answer("'a'", "'a'"),
		"a\u202eb":                   answer(`"a\u202eb"`, "a\u202eb"),
		`"\xff b"`:                   answer(`"\xff b"`, "\xff b"),
		"":                           "want a key of 1 to 65535 bytes",
		strings.Repeat("k", 1<<16):   "want a key of 1 to 65535 bytes",
		strings.Repeat("k", 300_000): "want a key of 1 to 65535 bytes",
	} {
		response, err := http.Post(url+"/console/locate", "text/plain", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(response.Body)
		response.Body.Close()
		if err != nil || !strings.HasPrefix(string(got), want) {
			t.Errorf("%.20q: got %s and %v, want it to begin with %s", body, got, err, want)
		}
	}
}

func TestCloseEndsStreams(t *testing.T) {
	c, url := serve(t, new(fakeCluster), false /* keyNames */)
	p := openPage(t, url)
	p.next()
	c.Close()
	// Read until the stream ends.
	for p.lines.Scan() {
	}
	response, err := http.Get(url + "/console/live")
	if err != nil {
		t.Fatal(err)
	}
	response.Body.Close()
	if response.StatusCode != http.StatusServiceUnavailable {
		t.Errorf("got %s from a stopping node, want 503", response.Status)
	}
}

// TestNoLinkBeginsAtTheRoot checks that all links are relative, because a proxy may serve the page under a prefix.
func TestNoLinkBeginsAtTheRoot(t *testing.T) {
	absolute := regexp.MustCompile("(href=|src=|from |\\w\\()[\"'`]/\\w|url\\(/")
	names, _ := filepath.Glob("web/*.*")
	for _, name := range names {
		text, err := os.ReadFile(name)
		if link := absolute.Find(text); err != nil || link != nil {
			t.Errorf("%s has the absolute link %q, or cannot be read: %v", name, link, err)
		}
	}
}

func TestResources(t *testing.T) {
	_, url := serve(t, new(fakeCluster), false /* keyNames */)
	for path, want := range map[string]struct {
		code int
		text string
	}{
		"/":                                  {200, "<title>Flotilla</title>"},
		"/console/page.js":                   {200, "import"},
		"/console/../state.go":               {404, ""},
		"/console/nothing":                   {404, ""},
		"/console/":                          {404, ""},
		"/console/why?shard=7":               {200, `"subject":"shard 7"`},
		"/console/why?shard=8":               {503, "no such thing"},
		"/console/why?shard=-1":              {400, "want one of"},
		"/console/why":                       {400, "want one of"},
		"/console/why?shard=7&node=1":        {400, "want one of"},
		"/console/why?%3Cscript%3E=1":        {400, "want one of"},
		"/console/why?shard=7%00":            {400, "want one of"},
		"/console/why?shard=7&shard=8":       {200, `"subject":"shard 7"`},
		"/console/why?decision=999999999999": {503, "no such thing"},
	} {
		response, err := http.Get(url + path)
		if err != nil {
			t.Fatal(err)
		}
		var body strings.Builder
		response.Write(&body)
		response.Body.Close()
		if response.StatusCode != want.code || !strings.Contains(body.String(), want.text) {
			t.Errorf("%s: %s, want %d and %q", path, body.String(), want.code, want.text)
		}
		if policy := response.Header.Get("Content-Security-Policy"); want.code != 404 && policy != contentPolicy {
			t.Errorf("%s has the Content-Security-Policy %q, want contentPolicy", path, policy)
		}
	}
}
