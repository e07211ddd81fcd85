package main

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"
)

// tempWatcher is the output of a command. At each write, it checks what a kill would leave in the temporary directory.
type tempWatcher struct {
	job
	dir string
}

func (w *tempWatcher) Write(p []byte) (int, error) {
	if left, err := os.ReadDir(w.dir); len(left) > 0 || err != nil {
		w.t.Errorf("at the output %q, a kill would leave %v (%v)", p, left, err)
	}
	return w.job.Write(p)
}

func TestAKilledCommandLeavesNoTemporaryFiles(t *testing.T) {
	// Each command prints this text while it has the data.
	for command, text := range map[string]string{
		"backup verify":                  "complete: 1 keys",
		"backup restore":                 "restored backup",
		"backup restore --keep-existing": "restored backup",
		"follow":                         "and follows it",
	} {
		t.Run(command, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c testCluster) {
				dir, other := c.createWithBackup(), c.startAnother()
				out := &tempWatcher{job: job{t: t}, dir: t.TempDir()}
				other.expect(command+" --temp "+out.dir+"/missing "+dir, exitFailed, "no such file or directory")
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				other.run(ctx, command+" --temp "+out.dir+" "+dir, strings.NewReader(""), out)
				expectAll(t, out.printed(), text)
			})
		})
	}
}
