"""The valid keys and values of a spec's plain form, as readers (``gary.spec.readers``) that build the model."""
