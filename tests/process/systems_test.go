//go:build process && long

package process

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// The tests named TestSystem... run other projects' programs unchanged, with the packages that .ci/install names.

// isolatedEnv is set in the process that runs a test in its own namespaces.
const isolatedEnv = "FLOTILLA_TEST_ISOLATED"

// isolatedTimeMax is how long such a process may run. It then prints its goroutines, and fails.
const isolatedTimeMax = 8 * time.Minute

// runIsolated runs the body of a top-level test in a second process, whose network namespace has only loopback. So
// the programs that it starts reach no other host. A process namespace ends them with the test, and their children
// too. The test must skip before this call, because a body that skips counts as a failure.
func runIsolated(t *testing.T, body func(t *testing.T)) {
	t.Helper()
	if os.Getenv(isolatedEnv) != "" {
		if out, err := exec.Command("ip", "link", "set", "lo", "up").CombinedOutput(); err != nil {
			t.Fatalf("ip: %v: %s", err, out)
		}
		body(t)
		return
	}
	if os.Getuid() != 0 {
		t.Skip("SKIPPED: only root may make a network namespace")
	}
	needProgram(t, "unshare")
	needProgram(t, "ip")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	args := slices.Concat(
		[]string{"--net", "--pid", "--fork", "--kill-child", "--mount-proc", "env", isolatedEnv + "=1", self},
		[]string{"-test.v", "-test.run=^" + regexp.QuoteMeta(t.Name()) + "$", "-test.timeout=" + isolatedTimeMax.String()})
	stdout, stderr, code := processes.StartCommand(t, "unshare", args...).Wait(isolatedTimeMax + time.Minute)
	t.Log(stdout, stderr)
	if code != 0 || !strings.Contains(stdout, "--- PASS: "+t.Name()+" ") {
		t.Fatalf("the isolated test has not passed: exit %d", code)
	}
}

// checkHTTPStatus sends a request, and returns an error unless the response has one of the wanted statuses.
func checkHTTPStatus(timeout time.Duration, method, url, body string, want ...int) error {
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	response, err := (&http.Client{Timeout: timeout}).Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && !slices.Contains(want, response.StatusCode) {
		return fmt.Errorf("%s %s: got %s %q, want %v", method, url, response.Status, text, want)
	}
	return err
}
