package main

import "slices"

// allMutants returns the whole table.
func allMutants() []*mutant {
	return slices.Concat(
		coreMutants(), lostWriteMutants(),
		nodeMutants(), levelMutants(), upgradeMutants(), joiningMutants(), commandMutants(), trafficMutants(),
		storeMutants(), lookupMutants(), diskMutants(), blobMutants(),
		damageMutants(), blockMutants(), fileMutants(),
		compareMutants(), wrongCopyMutants(),
		keyMutants(), readRuleMutants(), frozenEntryMutants(),
		collectionMutants(), stringMutants(), fieldMutants(), ownerMutants(),
		batchMutants(), lineMutants(), scriptMutants(), watchedKeyMutants(),
		txnMutants(), undoneMutants(), coordinatorMutants(),
		bundleMutants(), fetchMutants(), contendedMutants(),
		frameMutants(), spreadMutants(), failoverMutants(),
		moveMutants(),
		voteMutants(), verificationMutants(),
		maintenanceMutants(), lostDiskMutants(), frozenConfigMutants(), eventMutants(),
		respMutants(), clientMutants(), notificationMutants(), userLimitMutants(),
		backupMutants(), insertMutants(), undoMutants(), slipMutants(),
		standbyMutants(), successionMutants(),
		importMutants(), importFileMutants(),
		promiseMutants(), libraryMutants(), partitionMutants(),
		rsmMutants(), rsmGuardMutants(),
		guardMutants(), revocationMutants(),
		rightMutants(), userMutants(),
		etcdMutants(),
		scanMutants(),
		viewMutants(), sharedMutants(), orderMutants(),
		historyMutants(), chaosMutants(),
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
