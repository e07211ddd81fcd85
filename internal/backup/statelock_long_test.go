//go:build long

package backup

import (
	"testing"
	"time"
)

func TestLongAnArchiveGetsTheLockDuringItsCopy(t *testing.T) {
	copyAGroupAgain(t, 5*time.Minute /* backupTime */, 1 /* wantStates */)
}

func TestLongAnArchiveRepeatsItsCopyAfterALongBackup(t *testing.T) {
	copyAGroupAgain(t, slowStateTime+5*time.Minute /* backupTime */, 2 /* wantStates */)
}
