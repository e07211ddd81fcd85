//go:build long

package partition_test

import "testing"

func TestLongAnIdleWorkerOnlyRenewsItsLease(t *testing.T) { TestAnIdleWorkerOnlyRenewsItsLease(t) }
