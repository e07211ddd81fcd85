package main

import "slices"

// allMutants returns the whole table.
func allMutants() []*mutant {
	return slices.Concat(
		coreMutants(), nodeMutants(), storeMutants(), lookupMutants(), keyMutants(), moveMutants(), respMutants(), differenceMutants(), redisCrowdMutants(),
		admitMutants(), memoryMutants(),
		costMutants(), crowdMutants(), turnMutants(), trafficMutants(),
		commandMutants(), nameMutants(), diskMutants(), damageMutants(), blockMutants(), blobMutants(), compareMutants(), levelMutants(), frozenConfigMutants(), frozenEntryMutants(), upgradeMutants(), coordinatorMutants(),
		failoverMutants(), notificationMutants(),
		watchedKeyMutants(),
		scriptMutants(),
		txnMutants(), undoneMutants(), bundleMutants(), batchMutants(), spreadMutants(), frameMutants(),
		lineMutants(), readRuleMutants(), collectionMutants(), fieldMutants(), probationMutants(), joiningMutants(), fileMutants(), wrongCopyMutants(),
		voteMutants(), lostWriteMutants(), speedMutants(), reliefMutants(), maintenanceMutants(), verificationMutants(),
		stringMutants(), backupMutants(), insertMutants(), slipMutants(), importMutants(), importFileMutants(),
		clientMutants(), userMutants(), guardMutants(), userLimitMutants(), rightMutants(), verifyMutants(),
		etcdMutants(), etcdCrowdMutants(), chaosMutants(), pingMutants(), paceMutants(), libraryMutants(), revocationMutants(), promiseMutants(), partitionMutants(), ownerMutants(), rsmMutants(), rsmGuardMutants(),
		undoMutants(), restMutants(),
		eventMutants(), standbyMutants(), successionMutants(), healthMutants(), historyMutants(), queueMutants(), scanMutants(),
		fetchMutants(), contendedMutants(),
		lostDiskMutants(),
		stallMutants(),
		usageMutants(),
	)
}

// by returns a list with one killer: a test that must fail if the bug is planted.
func by(pkg, test string) []killer { return []killer{{pkg: pkg, test: test}} }

// byRapid returns a list with one killer that uses package rapid. The argument
// prevents rapid from writing failed cases to the working tree.
func byRapid(pkg, test string) []killer {
	return []killer{{pkg: pkg, test: test, args: []string{"-rapid.nofailfile"}}}
}

// in returns a list with one change, which replaces the text old in the file with the text new.
func in(file, old, new string) []change { return []change{{file: file, old: old, new: new}} }
