package main

import (
	"archive/tar"
	"compress/gzip"
	"encoding/base64"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/node"
)

// writeBundle writes a debug bundle, checks that the output contains wantOutput, and returns the bundle's files.
func (c testCluster) writeBundle(wantOutput string, flags ...string) map[string]string {
	c.t.Helper()
	name := filepath.Join(c.t.TempDir(), "bundle.tar.gz")
	c.expect("debug bundle --cpu-profile 0 "+name+" "+strings.Join(flags, " "), exitOK, wantOutput) // The profiler would stop virtual time.
	c.expect("debug bundle "+name, exitFailed, "exists")
	file, err := os.Open(name)
	c.noError(err)
	defer file.Close()
	unpacked, err := gzip.NewReader(file)
	c.noError(err)
	files := make(map[string]string)
	for archive := tar.NewReader(unpacked); ; {
		header, err := archive.Next()
		if err == io.EOF {
			return files
		}
		content, readErr := io.ReadAll(archive)
		c.noError(err, readErr)
		files[strings.TrimPrefix(header.Name, "flotilla-bundle/")] = string(content)
	}
}

func TestADebugBundle(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		const secret = "hushed"
		c.Adjust = func(_ int, o *node.Options) {
			o.RespPassword = secret
			o.Millicores = 500
		}
		c.Bootstrap(3, smallShape)
		c.flags = loginWith(t, secret)
		c.mustRun("put "+secret+" "+secret, "user set app on >"+secret+" ~"+secret+"* +get", "settings set replace-after 77m")
		kv := c.ClientWithPassword(secret)
		for range 1000 {
			_, err := kv.Get(t.Context(), secret)
			c.noError(err)
			time.Sleep(5 * time.Millisecond)
		}
		c.expect("shard list --hot", exitOK, secret)
		c.expect("node list -o json", exitOK, `"millicores": 500`)
		dir := fmt.Sprintf("nodes/%d-%s/", c.ID(0), c.Nodes[0].Name)
		check := func(files map[string]string) {
			t.Helper()
			for name, want := range map[string]string{
				"summary.txt": "of 3 nodes", "status.json": c.Nodes[2].Name, "events.json": "set-user", "settings.json": "1h17m",
				"map.json": c.GRPC(1), dir + "log.txt": "node started", dir + "metrics.txt": "flotilla_", dir + "heap.pprof": "\x1f\x8b",
				dir + "goroutines.txt": "multiraft", dir + "options.json": `"has_resp_password": true`, dir + "report.json": "version",
			} {
				if !strings.Contains(files[name], want) {
					t.Errorf("%s lacks %q: %.300q", name, want, files[name])
				}
			}
			for name, content := range files {
				if strings.Contains(content, secret) || strings.Contains(content, base64.StdEncoding.EncodeToString([]byte(secret))) {
					t.Errorf("%s has the secret", name)
				}
			}
		}
		check(c.writeBundle("answered: 3"))
		for i := range 3 {
			c.Stop(i)
		}
		c.Start(0)
		check(c.writeBundle("Missing: node " + c.Nodes[2].Name + ": no answer"))
	})
}

func TestADebugBundleOfANodeThatCannotJoin(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		c.Adjust = func(_ int, o *node.Options) { o.Join = []string{closedPort} }
		outsider := c.AddNode()
		c.Start(outsider)
		dir := "nodes/unjoined-" + strings.ReplaceAll(c.GRPC(outsider), ":", "-") + "/"
		for servers, answers := range map[string]string{c.GRPC(outsider): "1", c.GRPC(0) + "," + c.GRPC(outsider): "2"} {
			files := c.writeBundle("answered: "+answers, "--server", servers)
			if !strings.Contains(files[dir+"log.txt"], "node started") || files[dir+"join.txt"] == "" || (files["status.json"] != "") != (answers == "2") {
				t.Errorf("with --server %s, the bundle has %q", servers, slices.Sorted(maps.Keys(files)))
			}
		}
	})
}

func TestADebugBundleNeedsAnOperator(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		name := filepath.Join(t.TempDir(), "bundle.tar.gz")
		c.mustRun("user set default -flotilla|change")
		c.expect("debug bundle --cpu-profile 2m "+name, exitUsage, "want 0 to")
		c.expect("debug bundle --cpu-profile 0 "+name, exitFailed, "flotilla|change")
		if _, err := os.Stat(name); err == nil {
			t.Error("a file is left")
		}
	})
}
