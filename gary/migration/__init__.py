"""Turn what the formats 1 to 8 have stored into format 9. No other package knows an old format (rule 12).

An agent imports this package only if its state directory, or a backup that it reads, has an old format.

  state_directory   migrates a node's database in one transaction, and keeps a copy of the old one
  stored_state      what that transaction writes
  documents         a deployment's document
  manifests         a backup's manifest
  specs, facts, records
                    the tables of steps for a spec, for each kind of fact, and for each kind of stored record

To change a stored form, write a function in a module that is named after its subject, and add it to its table. A step
sees one value and nothing else, so all hosts get the same result from it, whatever else their copies have. It must
accept every form that an earlier release wrote. ``docs/internals/formats.md`` lists those forms.
"""
