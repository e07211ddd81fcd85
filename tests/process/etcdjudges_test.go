//go:build process

package process

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	etcdJudges = flag.Bool("etcd-judges", false, "run other projects' tests against the etcd port")
	etcdRounds = flag.Int("etcd-rounds", 3, "how many nodes TestEtcdJudgeRobustness kills under each kind of traffic")
)

// judgedCluster is three nodes with etcd ports.
type judgedCluster struct {
	*cluster
	endpoints []string // the etcd address of each node
}

func needsEtcdJudges(t *testing.T) {
	t.Helper()
	if !*etcdJudges {
		t.Skip("runs with -etcd-judges: make etcd-judges")
	}
}

func startJudgedCluster(t *testing.T, initFlags ...string) *judgedCluster {
	t.Helper()
	c := &judgedCluster{cluster: newCluster(t, 3)}
	for i, port := range processes.FreePorts(t, len(c.nodes)) {
		c.endpoints = append(c.endpoints, fmt.Sprint("127.0.0.1:", port))
		c.start(i)
	}
	for _, node := range c.nodes {
		node.WaitLine("flotilla: waiting for init", time.Minute)
	}
	c.order(append([]string{"init"}, initFlags...)...)
	for i := range c.nodes {
		c.waitReady(i)
	}
	return c
}

func (c *judgedCluster) start(i int) {
	c.t.Helper()
	c.nodes[i] = processes.Launch(c.t, c.bin, fmt.Sprintf("n%d", i+1), append(c.startArgs(i), "--etcd-listen", c.endpoints[i])...)
}

// order runs a flotilla command that must succeed.
func (c *judgedCluster) order(args ...string) {
	c.t.Helper()
	if stdout, stderr, code := flotilla(c.t, append(args, "--server", c.servers())...); code != 0 {
		c.t.Fatalf("%s: exit %d: %s%s", strings.Join(args, " "), code, stdout, stderr)
	}
}

// judgesGo runs the go command in the module tests/etcd, and returns its output.
// It turns optimisation off: the judges have 750 packages and run for a minute.
func judgesGo(t *testing.T, args ...string) []byte {
	t.Helper()
	cmd := exec.Command("go", args...)
	cmd.Dir = "../etcd"
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0",
		"GOFLAGS=-tags=judges -trimpath -buildvcs=false -vet=off -pgo=off -ldflags=-s '-gcflags=all=-N -l -dwarf=false'")
	var stderr strings.Builder
	cmd.Stderr = &stderr
	start := time.Now()
	stdout, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, stdout, &stderr)
	}
	t.Logf("go %s took %s", args[0], time.Since(start).Round(time.Second))
	return stdout
}

// storageTests is how many tests k8s.io/apiserver/pkg/storage/etcd3 has in the pinned version.
const storageTests = 70

// TestEtcdJudgeKubernetes runs the tests that Kubernetes has for its storage, each in a virtual etcd of its own.
func TestEtcdJudgeKubernetes(t *testing.T) {
	needsEtcdJudges(t)
	binary := buildStorageTests(t)
	c := startJudgedCluster(t)
	cmd := exec.CommandContext(t.Context(), binary, "-test.v", "-test.timeout=8m")
	cmd.Env = append(os.Environ(), "JUDGE_FLOTILLA="+c.bin, "JUDGE_SERVERS="+c.servers(), "JUDGE_ENDPOINTS="+strings.Join(c.endpoints, ","))
	out, err := cmd.CombinedOutput()
	passed := len(regexp.MustCompile(`(?m)^--- PASS: `).FindAll(out, -1))
	t.Logf("%d of %d storage tests passed", passed, storageTests)
	if err != nil || passed != storageTests {
		noise := regexp.MustCompile(`(?m)^(=== (RUN|PAUSE|CONT)| *--- PASS:| *feature_gate.go:).*\n`)
		t.Fatalf("want all to pass; exit: %v\n%s", err, noise.ReplaceAll(out, nil))
	}
}

// buildStorageTests compiles Kubernetes' storage tests from a temporary copy of
// their module, because the go command refuses overlays in the module cache.
// The tests and the code that they test are unchanged.
func buildStorageTests(t *testing.T) (binary string) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	place := func(from, to, suffix string) {
		t.Helper()
		text, err := os.ReadFile(from)
		must(err)
		must(os.WriteFile(to, append(text, suffix...), 0o644))
	}
	var module struct{ Dir string }
	must(json.Unmarshal(judgesGo(t, "mod", "download", "-json", "k8s.io/apiserver"), &module))
	dir := t.TempDir()
	copied := filepath.Join(dir, "apiserver")
	must(os.CopyFS(copied, os.DirFS(module.Dir)))
	place("../etcd/testserver/testserver.go", filepath.Join(copied, "pkg/storage/etcd3/testserver/test_server.go"), "")

	// The storage uses one file of this package. The others import all of client-go: 300 more packages to compile.
	const flowcontrol = "pkg/util/flowcontrol"
	must(os.RemoveAll(filepath.Join(copied, flowcontrol)))
	must(os.Mkdir(filepath.Join(copied, flowcontrol), 0o755))
	place(filepath.Join(module.Dir, flowcontrol, "apf_context.go"), filepath.Join(copied, flowcontrol, "apf_context.go"), "")

	place("../etcd/go.mod", filepath.Join(dir, "go.mod"), fmt.Sprintf("\nreplace k8s.io/apiserver => %q\n", copied))
	place("../etcd/go.sum", filepath.Join(dir, "go.sum"), "")
	binary = filepath.Join(dir, "storage.test")
	judgesGo(t, "test", "-c", "-modfile", filepath.Join(dir, "go.mod"), "-o", binary, "k8s.io/apiserver/pkg/storage/etcd3")
	return binary
}

// defaultEtcdKey holds the virtual etcd that clients reach by an IP address.
const defaultEtcdKey = "etcd:{default}"

// TestEtcdJudgeRobustness has etcd's validators check etcd's traffic, while nodes are killed and the shard moves.
func TestEtcdJudgeRobustness(t *testing.T) {
	needsEtcdJudges(t)
	binary := filepath.Join(t.TempDir(), "robustness")
	judgesGo(t, "build", "-o", binary, "./robustness")
	for _, traffic := range []string{"etcd", "kubernetes"} {
		t.Run(traffic, func(t *testing.T) {
			c := startJudgedCluster(t)
			judge := processes.Begin(t, binary, append([]string{"-traffic", traffic}, c.endpoints...)...)
			for round := range *etcdRounds {
				c.awaitWrites(judge, 0)
				target := c.moveDefaultEtcd(t)
				c.order("move", "wait")
				if _, group := c.locateDefaultEtcd(t); group != target {
					t.Fatalf("after the move to group %d, the shard is in group %d", target, group)
				}
				c.awaitWrites(judge, 0)

				// Two rounds in three kill the leader. The second one does so as a move begins.
				victim := leaderOf(t, c.cluster, defaultEtcdKey)
				switch round % 3 {
				case 1:
					c.moveDefaultEtcd(t)
				case 2:
					victim = (victim + 1) % len(c.nodes)
				}
				c.nodes[victim].Kill()
				c.awaitWrites(judge, (victim+1)%len(c.nodes))
				c.start(victim)
				c.waitReady(victim)
				c.order("move", "wait")
				c.awaitWrites(judge, victim)
			}
			judge.Interrupt()
			stdout, stderr, code := judge.Wait(6 * time.Minute)
			t.Log(stdout, stderr)
			if code != 0 {
				t.Fatalf("robustness: exit %d", code)
			}
		})
	}
}

func (c *judgedCluster) locateDefaultEtcd(t *testing.T) (shard, group uint64) {
	t.Helper()
	var at struct{ Shard, Group uint64 }
	readJSON(t, &at, "shard", "locate", defaultEtcdKey, "-o", "json", "--server", c.servers())
	return at.Shard, at.Group
}

// moveDefaultEtcd starts to move the shard of the default etcd to the next group, and returns that group.
func (c *judgedCluster) moveDefaultEtcd(t *testing.T) (target uint64) {
	t.Helper()
	shard, group := c.locateDefaultEtcd(t)
	groups := uint64(len(statusAt(t, c.servers()).Groups) - 1) // group 1 has the config, and no shards
	target = 2 + (group-1)%groups
	c.order("shard", "move", fmt.Sprint(shard), fmt.Sprint(target))
	return target
}

// awaitWrites waits until a node has seen the default etcd advance by 100 revisions.
// So there is traffic between any two faults, however slow the machine is.
func (c *judgedCluster) awaitWrites(judge *processes.Command, node int) {
	c.t.Helper()
	var first int64
	processes.Eventually(c.t, time.Minute, func() error {
		if !judge.Runs() {
			stdout, stderr, code := judge.Wait(time.Second)
			c.t.Fatalf("robustness ended early: exit %d: %s%s", code, stdout, stderr)
		}
		revision, err := defaultEtcdRevision(c.endpoints[node])
		if err != nil {
			return err
		}
		if first == 0 {
			first = revision
		}
		if revision < first+100 {
			return fmt.Errorf("n%d saw the revision advance only from %d to %d", node+1, first, revision)
		}
		return nil
	})
}

func defaultEtcdRevision(endpoint string) (int64, error) {
	client := http.Client{Timeout: 5 * time.Second}
	response, err := client.Post("http://"+endpoint+"/v3/kv/range", "application/json", strings.NewReader(`{"key": "AA=="}`))
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("range at %s: %s", endpoint, response.Status)
	}
	var body struct {
		Header struct {
			Revision int64 `json:"revision,string"`
		}
	}
	err = json.NewDecoder(response.Body).Decode(&body)
	return body.Header.Revision, err
}
