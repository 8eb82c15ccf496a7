"""The JSON of replies that several commands share."""
