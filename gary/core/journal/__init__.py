"""What has happened: the journals of a node's deployments and of its cluster, and the views that follow from them.

``journal`` stores events, ``trimming`` bounds them, ``keeper`` saves them and ``copying`` sends them to other nodes.
``facts``, ``absences``, ``spans`` and ``outages`` are pure views, which only commands load.
"""
