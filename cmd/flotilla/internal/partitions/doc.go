// Package partitions shows a set of package client/partition to operators, and records their drains and pins.
//
// It uses only the data client and the set's keys, so its user needs rights only for the prefix "SET/". It writes one key,
// that of plan.Wishes, by compare-and-swap. The workers do the rest. So a wish stands even if the wait for it fails.
//
// A wish is checked against the set as it was read just before. Two wishes that contradict each other cannot both pass,
// because the second is checked again. The workers may change at any time, so a wish may later have no effect. [Status]
// then says why.
//
// Workers choose their names, addresses and errors. Sentences of this package quote them. Other fields have them unchanged.
package partitions
