//go:build process && long

package process

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

const vaultConfig = `
storage "etcd" {
  address    = "http://%s"
  ha_enabled = "true"
}
listener "tcp" {
  address     = "127.0.0.1:%[2]d"
  tls_disable = true
}
api_addr      = "http://127.0.0.1:%[2]d"
disable_mlock = true
disable_cache = true
`

// TestEtcdJudgeVault checks that Vault keeps working, and keeps its secrets, while any one node is down. At startup,
// Vault replaces its configured endpoints with etcd's member list.
func TestEtcdJudgeVault(t *testing.T) {
	needsEtcdJudges(t)
	needProgram(t, "vault")
	c, port := bootstrapWithEtcd(t, cluster.Shape{}), porttest.ReserveBlock(t)
	config := filepath.Join(t.TempDir(), "vault.hcl")
	if err := os.WriteFile(config, fmt.Appendf(nil, vaultConfig, strings.Join(endpoints(c), ",http://"), port),
		0o600); err != nil {
		t.Fatal(err)
	}
	processes.Launch(t, "vault", "vault", "server", "-config", config).WaitLine("Vault server started", wait.Deadline)
	var secrets struct {
		Keys  []string
		Token string `json:"root_token"`
	}
	ask := func(method, path, body string) (response string) {
		t.Helper()
		wait.NoError(t, func() (err error) {
			response, err = askVault(t, method, fmt.Sprintf("http://127.0.0.1:%d/v1/%s", port, path), secrets.Token, body)
			return err
		})
		return response
	}
	if err := json.Unmarshal([]byte(ask("PUT", "sys/init", `{"secret_shares":1,"secret_threshold":1}`)),
		&secrets); err != nil {
		t.Fatal(err)
	}
	ask("PUT", "sys/unseal", fmt.Sprintf(`{"key":%q}`, secrets.Keys[0]))
	ask("GET", "sys/health", "") // fails until this Vault is active
	ask("POST", "sys/mounts/kv", `{"type":"kv"}`)
	for i := range c.Nodes {
		c.Kill(i)
		ask("PUT", fmt.Sprint("kv/", i), fmt.Sprintf(`{"down":"n%d"}`, i))
		for j := range i + 1 {
			if got := ask("GET", fmt.Sprint("kv/", j), ""); !strings.Contains(got, fmt.Sprintf(`"down":"n%d"`, j)) {
				t.Errorf("secret %d is %s, want the value that was written", j, got)
			}
		}
		c.Start(i)
		c.Settle()
	}
}

func askVault(t *testing.T, method, url, token, body string) (string, error) {
	request, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	request.Header.Set("X-Vault-Token", token)
	response, err := (&http.Client{Timeout: wait.Deadline}).Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= http.StatusMultipleChoices {
		err = fmt.Errorf("%s %s: %s: %s", method, url, response.Status, text)
	}
	return string(text), err
}
