//go:build process && long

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

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	etcdJudges = flag.Bool("etcd-judges", false, "run other projects' tests against the etcd port")
	etcdRounds = flag.Int("etcd-rounds", 3, "how many nodes TestEtcdJudgeRobustness kills under each kind of traffic")
)

func needsEtcdJudges(t *testing.T) {
	t.Helper()
	if !*etcdJudges {
		t.Skip("runs with -etcd-judges: make run NAME=etcd-judges")
	}
}

// bootstrapWithEtcd starts a cluster of three nodes with etcd ports.
func bootstrapWithEtcd(t *testing.T, shape cluster.Shape) *processes.Cluster {
	t.Helper()
	c := processes.New(t, 3)
	c.Adjust = withEtcdPort(c)
	c.Bootstrap(3, shape)
	return c
}

// endpoints returns the etcd address of each node.
func endpoints(c *processes.Cluster) (addrs []string) {
	for i := range c.Nodes {
		addrs = append(addrs, c.Etcd(i))
	}
	return addrs
}

// runGoInEtcdModule runs the go command in the module tests/etcd, and returns its output. It disables optimisation,
// because these test suites have 750 packages to compile and run for only a minute.
func runGoInEtcdModule(t *testing.T, args ...string) []byte {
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

// storageTestCount is how many tests k8s.io/apiserver/pkg/storage/etcd3 has in the pinned version.
const storageTestCount = 78

// TestEtcdJudgeKubernetes runs the storage tests of Kubernetes, each in its own virtual etcd.
func TestEtcdJudgeKubernetes(t *testing.T) {
	needsEtcdJudges(t)
	binary := buildStorageTests(t)
	c := bootstrapWithEtcd(t, cluster.Shape{})
	cmd := exec.CommandContext(t.Context(), binary, "-test.v", "-test.timeout=8m")
	cmd.Env = append(os.Environ(), "JUDGE_FLOTILLA="+processes.ProductBinary(t), "JUDGE_SERVERS="+strings.Join(c.Servers(), ","), "JUDGE_ENDPOINTS="+strings.Join(endpoints(c), ","))
	out, err := cmd.CombinedOutput()
	passed := len(regexp.MustCompile(`(?m)^--- PASS: `).FindAll(out, -1))
	t.Logf("%d of %d storage tests passed", passed, storageTestCount)
	if err != nil || passed != storageTestCount {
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
	copyFile := func(from, to, suffix string) {
		t.Helper()
		text, err := os.ReadFile(from)
		must(err)
		must(os.WriteFile(to, append(text, suffix...), 0o644))
	}
	var module struct{ Dir string }
	must(json.Unmarshal(runGoInEtcdModule(t, "mod", "download", "-json", "k8s.io/apiserver"), &module))
	dir := t.TempDir()
	moduleCopy := filepath.Join(dir, "apiserver")
	must(os.CopyFS(moduleCopy, os.DirFS(module.Dir)))
	copyFile("../etcd/testserver/testserver.go", filepath.Join(moduleCopy, "pkg/storage/etcd3/testserver/test_server.go"), "")

	// The storage code needs only one file of this package. The other files import client-go, which adds 300 packages
	// to compile.
	const flowcontrol = "pkg/util/flowcontrol"
	must(os.RemoveAll(filepath.Join(moduleCopy, flowcontrol)))
	must(os.Mkdir(filepath.Join(moduleCopy, flowcontrol), 0o755))
	copyFile(filepath.Join(module.Dir, flowcontrol, "apf_context.go"), filepath.Join(moduleCopy, flowcontrol, "apf_context.go"), "")

	copyFile("../etcd/go.mod", filepath.Join(dir, "go.mod"), fmt.Sprintf("\nreplace k8s.io/apiserver => %q\n", moduleCopy))
	copyFile("../etcd/go.sum", filepath.Join(dir, "go.sum"), "")
	binary = filepath.Join(dir, "storage.test")
	runGoInEtcdModule(t, "test", "-c", "-modfile", filepath.Join(dir, "go.mod"), "-o", binary, "k8s.io/apiserver/pkg/storage/etcd3")
	return binary
}

// defaultEtcdKey is the key of the virtual etcd that clients reach through an IP address.
const defaultEtcdKey = "etcd:{default}"

// TestEtcdJudgeRobustness runs the traffic generators and validators of etcd's robustness tests while nodes are killed
// and the shard moves.
func TestEtcdJudgeRobustness(t *testing.T) {
	needsEtcdJudges(t)
	binary := filepath.Join(t.TempDir(), "robustness")
	runGoInEtcdModule(t, "build", "-o", binary, "./robustness")
	for _, traffic := range []string{"etcd", "kubernetes"} {
		t.Run(traffic, func(t *testing.T) {
			c := bootstrapWithEtcd(t, cluster.Shape{})
			judge := processes.StartCommand(t, binary, append([]string{"-traffic", traffic}, endpoints(c)...)...)
			for round := range *etcdRounds {
				awaitWrites(t, c, judge, 0 /* node */)
				c.MoveShardOf(defaultEtcdKey)
				awaitWrites(t, c, judge, 0 /* node */)

				// The rounds take turns: kill the leader, kill the leader just as a move begins, kill a follower.
				victim := c.LeaderOf(defaultEtcdKey)
				switch round % 3 {
				case 1:
					beginMoveOf(c, defaultEtcdKey)
				case 2:
					victim = (victim + 1) % len(c.Nodes)
				}
				c.Kill(victim)
				awaitWrites(t, c, judge, (victim+1)%len(c.Nodes))
				c.Start(victim)
				c.WaitReady(victim)
				c.MustRun("move", "wait")
				awaitWrites(t, c, judge, victim)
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

// beginMoveOf starts moving the shard of key to the next group. It does not wait for the move.
func beginMoveOf(c *processes.Cluster, key string) {
	shard, group := c.Locate(key)
	groups := uint64(len(c.Map().Groups) - 1) // group 1 is the config group and has no shards
	c.MustRun("shard", "move", fmt.Sprint(shard), fmt.Sprint(2+(group-1)%groups))
}

// awaitWrites waits until a node has seen the default etcd advance by 100 revisions. This ensures traffic between any
// two faults, however slow the machine is.
func awaitWrites(t *testing.T, c *processes.Cluster, judge *processes.Command, node int) {
	t.Helper()
	var firstRevision int64
	wait.NoError(t, func() error {
		if !judge.IsRunning() {
			stdout, stderr, code := judge.Wait(wait.Deadline)
			t.Fatalf("the client ended early: exit %d: %s%s", code, stdout, stderr)
		}
		revision, err := defaultEtcdRevision(c.Etcd(node))
		if err != nil {
			return err
		}
		if firstRevision == 0 {
			firstRevision = revision
		}
		if revision < firstRevision+100 {
			return fmt.Errorf("n%d saw the revision advance only from %d to %d", node+1, firstRevision, revision)
		}
		return nil
	})
}

func defaultEtcdRevision(endpoint string) (int64, error) {
	client := http.Client{Timeout: wait.Deadline}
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
